# Sourced by the scripts that run a released commit, once .venv-test exists and conda.sh is sourced.

python=$PWD/.venv-test/bin/python
export FLOWLOG_RELEASES=$PWD/.releases
packages() { "$1" -c 'import sysconfig; print(sysconfig.get_path("purelib"))'; }

# The views of 0.3.0 fail at GROUP BY before Python 3.11.9 and 3.12.3. The releases share the packages
# of the tests, so their Python must have the same minor version. Sets `release_python`.
choose_release_python() {
  local minor fits
  minor=$("$python" -c 'import sys; print("%d.%d" % sys.version_info[:2])')
  fits="import sys; v = sys.version_info
sys.exit('%d.%d' % v[:2] != '$minor' or v < (3, 11, 9) or (3, 12) <= v < (3, 12, 3))"
  for release_python in "$python" "${PYTHON:-python3}" "$PWD/.venv-python-$minor/bin/python3"; do
    "$release_python" -c "$fits" 2> /dev/null && return
  done
  echo "installing conda-forge's Python $minor for the releases, because 0.3.0 needs a later one" \
    "than $("$python" -V); PYTHON can name another" >&2
  conda_install ".venv-python-$minor" python3 "python=$minor"
  release_python=$PWD/.venv-python-$minor/bin/python3
}
choose_release_python

# A release has its own source, commands and native codec, and shares the dependencies of the tests.
install_release() {
  local commit=$1 folder=$FLOWLOG_RELEASES/$1 shared
  shared=$(packages "$python")
  [[ -f $folder/.made-for && $(cat "$folder/.made-for") == "$shared $release_python" ]] && return
  git cat-file -e "$commit^{commit}" || {
    echo "the release $commit is not in this clone; try: git fetch --unshallow" >&2
    exit 2
  }
  rm -rf "$folder"
  "$release_python" -m venv --without-pip "$folder"
  mkdir "$folder/source"
  git archive "$commit" | tar -x -C "$folder/source"
  printf '%s\n' "$folder/source" "$shared" > "$(packages "$folder/bin/python")/flowlog.pth"
  printf '%s\n' "#!$folder/bin/python" 'import sys' 'from flowlog.cli.main import main' \
    'if __name__ == "__main__":' '    sys.exit(main())' > "$folder/bin/flowlog"
  chmod +x "$folder/bin/flowlog"
  if [[ -f $folder/source/hatch_build.py ]]; then
    (cd "$folder/source" && "$python" -c 'from hatch_build import *; compile_codec(Path(), MODULE)')
  fi
  echo "$shared $release_python" > "$folder/.made-for"
}

install_releases() {
  local commit
  for commit in $(< tests/upgrade/releases.txt); do install_release "$commit"; done
}
