"""An app's file may be a module of a package."""

import importlib
import sys
from pathlib import Path

import pytest

from flowlog.cli.common.loading import load_app, parse_target
from flowlog.errors import FlowlogError

APP = """
import flowlog as fl
app = fl.App("shop")
class Own: ...
app.own, app.order = Own, Order
"""
ORDER = "class Order: ..."


@pytest.fixture(autouse=True)
def _own_imports(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [entry for entry in sys.path if entry])
    monkeypatch.setattr(sys, "meta_path", list(sys.meta_path))
    before = set(sys.modules)
    yield
    for name in set(sys.modules) - before:
        if name.startswith("shop") or str(tmp_path) in str(vars(sys.modules[name]).get("__file__")):
            del sys.modules[name]


def write(files):
    for name, text in files.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)
    importlib.invalidate_caches()


@pytest.mark.parametrize("root", ["", "src/", "my-project/src/"])
@pytest.mark.parametrize("has_init", [True, False])
@pytest.mark.parametrize(
    ("file", "line"),
    [
        ("main.py", "from shop.models import Order"),
        ("main.py", "from .models import Order"),
        ("main.py", "from shop import models; Order = models.Order"),
        ("main.py", "from . import models; Order = models.Order"),
        ("shop.py", "from shop.models import Order"),
        ("shop.py", "from .models import Order"),
        ("api/main.py", "from ..models import Order"),
        ("api/main.py", "from shop.models import Order"),
    ],
)
def test_a_file_imports_from_its_package(root, has_init, file, line):
    write({f"{root}shop/{file}": line + APP, f"{root}shop/models.py": ORDER})
    if has_init:
        write({f"{root}shop/__init__.py": "", f"{root}shop/api/__init__.py": ""})
    assert load_app(f"{root}shop/{file}").order is sys.modules["shop.models"].Order
    assert parse_target(f"{root}shop/{file}").source() == Path(root, "shop").absolute()


@pytest.mark.parametrize("init", ["", "from .main import app"])
@pytest.mark.parametrize("back", ["shop.main", ".main", "main"])
def test_a_module_that_imports_the_file_gets_the_same_app(init, back):
    write(
        {
            "shop/__init__.py": init,
            "shop/main.py": f"{ORDER}{APP}from . import steps",
            "shop/steps.py": f"from {back} import app\napp.has_steps = True",
        }
    )
    app = load_app("shop/main.py")
    assert app.has_steps
    assert sys.modules["shop"].main.app is app


def test_a_sibling_that_is_imported_by_its_bare_name_gets_the_same_app():
    write(
        {
            "shop/__init__.py": "",
            "shop/main.py": f"{ORDER}{APP}import steps",
            "shop/steps.py": "import shop.main\nshop.main.app.has_steps = True",
        }
    )
    assert load_app("shop/main.py").has_steps


def test_the_package_itself_may_be_the_file():
    write({"shop/__init__.py": f"from .models import Order{APP}", "shop/models.py": ORDER})
    assert load_app("shop/__init__.py") is sys.modules["shop"].app


@pytest.mark.parametrize(
    "imports",
    [
        "from models import Order",
        "try:\n  from .models import Order\nexcept ImportError:\n  from models import Order",
        "try:\n  from shop.models import Order\nexcept ImportError:\n  from models import Order",
        "if __package__:\n  from .models import Order\nelse:\n  from models import Order",
    ],
)
def test_a_script_in_a_package_keeps_its_names_and_does_not_run_the_package(imports):
    write({"shop/__init__.py": "1 / 0", "shop/main.py": imports + APP, "shop/models.py": ORDER})
    app = load_app("shop/main.py")
    assert (app.own.__module__, app.order.__module__) == ("main", "models")


def test_a_file_of_an_installed_package_keeps_the_name_that_its_stored_classes_have():
    main = f"import shop.models\nfrom colorsys import Order{APP}"
    write({"shop/__init__.py": "", "shop/main.py": main, "shop/models.py": ""})
    write({"shop/colorsys.py": ORDER})
    sys.path.append(str(Path.cwd()))
    sys.modules.pop("colorsys", None)
    assert load_app("shop/main.py").own is sys.modules["main"].Own
    assert sys.modules["main"].Own.__module__ == "main"


def test_a_sibling_may_have_the_name_of_the_folder():
    write({"shop/__init__.py": "", "shop/main.py": f"from shop import Order{APP}"})
    write({"shop/shop.py": ORDER})
    assert load_app("shop/main.py").order.__module__ == "shop"


def test_a_folder_may_have_the_name_of_a_library_that_the_file_imports():
    write({"json/__init__.py": "", "json/main.py": f"from json import loads as Order{APP}"})
    assert load_app("json/main.py").order("1") == 1
    assert str(Path.cwd()) not in sys.path


@pytest.mark.parametrize("file", ["main.py", "colorsys.py"])
def test_a_module_of_the_package_hides_no_library(file):
    write({"shop/__init__.py": "", "shop/models.py": ORDER, "shop/colorsys.py": "1 / 0"})
    write({f"shop/{file}": f"from colorsys import rgb_to_hls\nfrom .models import Order{APP}"})
    sys.modules.pop("colorsys", None)
    assert load_app(f"shop/{file}").name == "shop"


def test_a_missing_module_of_the_package_is_reported_at_the_users_line():
    write({"shop/__init__.py": "", "shop/main.py": "from .modles import Order"})
    with pytest.raises(FlowlogError, match=r"shop/main\.py:1: ModuleNotFoundError"):
        load_app("shop/main.py")
