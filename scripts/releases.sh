#!/usr/bin/env bash
# Install one released commit, unless it is there, and print its folder: scripts/releases.sh COMMIT
# It needs .venv-test, and the git history: a shallow clone lacks the releases.
# A release gets the oldest Python that it supports, and with that the libraries of its time.
# FLOWLOG_RELEASES names another folder than .releases.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/conda.sh

packages() { "$1" -c 'import sysconfig; print(sysconfig.get_path("purelib"))'; }
oldest_python() { git show "$1:pyproject.toml" | sed -n 's/^requires-python = ">=\([0-9.]*\).*/\1/p'; }

require_commit() {
  git cat-file -e "$1^{commit}" || {
    echo "the release $1 is not in this clone; try: git fetch --unshallow" >&2
    exit 2
  }
}

# Another Python than the project's is conda-forge's, because 0.3.0 fails on early patch releases of 3.11.
base_python() {
  [[ $version != "$(< .python-version)" ]] || { find_python "$version" && return; }
  conda_install ".venv-python-$version" python3 "python=$version" >&2
  echo "$PWD/.venv-python-$version/bin/python3"
}

# The releases share the locked packages of the last one that supports this Python.
install_packages() {
  local release last environment=$home/packages
  for release in $(< tests/upgrade/releases.txt); do
    require_commit "$release"
    if printf '%s\n' "$(oldest_python "$release")" "$version" | sort -CV; then last=$release; fi
  done
  [[ -f $environment/.made-for && $(cat "$environment/.made-for") == "$last" ]] && return
  "$(base_python)" -m venv --clear --without-pip "$environment"
  git show "$last:requirements-dev.lock" > "$environment/requirements.txt"
  install_into "$environment" --no-deps --requirement "$environment/requirements.txt"
  echo "$last" > "$environment/.made-for"
}

# A release has its own source, commands and native codec.
install_release() {
  local python=$home/packages/bin/python shared
  shared=$(packages "$python")
  [[ -f $folder/.made-for && $(cat "$folder/.made-for") == "$shared $python" ]] && return
  rm -rf "$folder"
  "$python" -m venv --without-pip "$folder"
  mkdir "$folder/source"
  git archive "$commit" | tar -x -C "$folder/source"
  printf '%s\n' "$folder/source" "$shared" > "$(packages "$folder/bin/python")/flowlog.pth"
  printf '%s\n' "#!$folder/bin/python" 'import sys' 'from flowlog.cli.main import main' \
    'if __name__ == "__main__":' '    sys.exit(main())' > "$folder/bin/flowlog"
  chmod +x "$folder/bin/flowlog"
  if [[ -f $folder/source/hatch_build.py ]]; then
    (cd "$folder/source" && "$python" -c 'from hatch_build import *; compile_codec(Path(), MODULE)')
  fi
  echo "$shared $python" > "$folder/.made-for"
}

commit=$1
require_commit "$commit"
version=$(oldest_python "$commit")
home=${FLOWLOG_RELEASES:-$PWD/.releases}/$version
folder=$home/$commit
install_packages >&2
install_release >&2
echo "$folder"
