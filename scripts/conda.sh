# Sourced by the scripts that need other projects' programs.

# conda_install FOLDER PROGRAM PACKAGE...: install from conda-forge, unless the folder has the program.
conda_install() {
  local folder=$PWD/$1 program=$2
  shift 2
  [[ -x $folder/bin/$program ]] && return
  command -v micromamba > /dev/null || {
    echo "this script needs $*, or micromamba to install that" >&2
    exit 2
  }
  micromamba create --yes --quiet --prefix "$folder" --channel conda-forge "$@"
}

# find_python VERSION: print the path of that Python, from the PATH or else from conda-forge.
find_python() {
  if "python$1" -c '' 2> /dev/null; then
    command -v "python$1"
  else
    conda_install ".venv-python-$1" python3 "python=$1" >&2 && echo "$PWD/.venv-python-$1/bin/python3"
  fi
}

# Put a JDK and Maven on the PATH, unless they are there.
java_and_maven() {
  { command -v java && command -v javac && command -v mvn; } > /dev/null && return
  conda_install .venv-java mvn 'openjdk>=25' maven
  export PATH=$PWD/.venv-java/bin:$PATH JAVA_HOME=$PWD/.venv-java/lib/jvm
}

# Put Node.js and Go on the PATH, unless they are there.
node_and_go() {
  if ! command -v npm > /dev/null; then
    conda_install .venv-node npm 'nodejs>=26'
    export PATH=$PWD/.venv-node/bin:$PATH
  fi
  if ! command -v go > /dev/null; then
    conda_install .venv-go go 'go-nocgo>=1.27'
    export PATH=$PWD/.venv-go/bin:$PATH
  fi
}

# Put PostgreSQL 18 at the end of the PATH, and name its folder for the tests that need that version.
newest_postgres() {
  if [[ -z ${FLOWLOG_TEST_NEWEST_POSTGRES:-} ]]; then
    conda_install .venv-servers-postgres initdb postgresql=18
    export FLOWLOG_TEST_NEWEST_POSTGRES=$PWD/.venv-servers-postgres/bin
  fi
  export PATH=$PATH:$FLOWLOG_TEST_NEWEST_POSTGRES
}

# Name the folder of PostgreSQL 15, which most tests use: Debian's if it is installed, else conda-forge's.
older_postgres() {
  [[ -n ${FLOWLOG_TEST_OLDER_POSTGRES:-} ]] && return
  export FLOWLOG_TEST_OLDER_POSTGRES=/usr/lib/postgresql/15/bin
  if [[ ! -x $FLOWLOG_TEST_OLDER_POSTGRES/initdb ]]; then
    conda_install .venv-servers-postgres15 initdb postgresql=15
    FLOWLOG_TEST_OLDER_POSTGRES=$PWD/.venv-servers-postgres15/bin
  fi
}

# install_into ENVIRONMENT ARGUMENT...: install packages with the uv of .venv-test.
# Like scripts/venv, it takes pip if uv fails, because uv does not read pip's settings.
install_into() {
  local python=$1/bin/python
  shift
  .venv-test/bin/uv pip install --quiet --python "$python" "$@" ||
    .venv-test/bin/python -m pip --python "$python" install --quiet "$@"
}
