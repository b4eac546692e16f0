# Sourced by the scripts that run a released commit, once .venv-test exists and conda.sh is sourced.

python=$PWD/.venv-test/bin/python
release_version=${FLOWLOG_RELEASE_PYTHON:-$(< .python-version)}
export FLOWLOG_RELEASES=$PWD/.releases/$release_version
packages() { "$1" -c 'import sysconfig; print(sysconfig.get_path("purelib"))'; }

# The releases share the locked packages of the last one, on a Python that they supported.
# Sets `release_python` and `shared`.
install_release_packages() {
  local last environment
  last=$(tail -n 1 tests/upgrade/releases.txt)
  environment=$FLOWLOG_RELEASES/packages release_python=$(find_python "$release_version")
  if [[ ! -f $environment/.made-for || $(cat "$environment/.made-for") != "$last" ]]; then
    require_commit "$last"
    "$release_python" -m venv --clear --without-pip "$environment"
    git show "$last:requirements-dev.lock" > "$environment/requirements.txt"
    install_into "$environment" --no-deps --requirement "$environment/requirements.txt"
    echo "$last" > "$environment/.made-for"
  fi
  release_python=$environment/bin/python shared=$(packages "$environment/bin/python")
}

require_commit() {
  git cat-file -e "$1^{commit}" || {
    echo "the release $1 is not in this clone; try: git fetch --unshallow" >&2
    exit 2
  }
}

# A release has its own source, commands and native codec.
install_release() {
  local commit=$1 folder=$FLOWLOG_RELEASES/$1
  [[ -f $folder/.made-for && $(cat "$folder/.made-for") == "$shared $release_python" ]] && return
  require_commit "$commit"
  rm -rf "$folder"
  "$release_python" -m venv --without-pip "$folder"
  mkdir "$folder/source"
  git archive "$commit" | tar -x -C "$folder/source"
  printf '%s\n' "$folder/source" "$shared" > "$(packages "$folder/bin/python")/flowlog.pth"
  printf '%s\n' "#!$folder/bin/python" 'import sys' 'from flowlog.cli.main import main' \
    'if __name__ == "__main__":' '    sys.exit(main())' > "$folder/bin/flowlog"
  chmod +x "$folder/bin/flowlog"
  if [[ -f $folder/source/hatch_build.py ]]; then
    (cd "$folder/source" && "$release_python" -c 'from hatch_build import *; compile_codec(Path(), MODULE)')
  fi
  echo "$shared $release_python" > "$folder/.made-for"
}

install_releases() {
  local commit
  install_release_packages
  for commit in $(< tests/upgrade/releases.txt); do install_release "$commit"; done
}
