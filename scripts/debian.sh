# Sourced by the scripts that need programs from Debian's packages.

export PATH=$PATH:$PWD/.venv-servers-debian/usr/bin

apt_as_root() {
  local command=(env DEBIAN_FRONTEND=noninteractive apt-get "$@")
  if ((EUID == 0)); then "${command[@]}"; else sudo "${command[@]}"; fi
}

unpack_debian() (
  mkdir -p .venv-servers-debian
  cd .venv-servers-debian
  apt-get download -qq "$@" || { apt_as_root update -qq && apt-get download -qq "$@"; }
  for package in ./*.deb; do dpkg-deb --extract "$package" . && rm "$package"; done
)

# Also unpacks the libraries that these packages need and this machine lacks.
unpack_debian_with_libraries() {
  apt-cache show "$@" 2> /dev/null | grep '^Filename' > /dev/null || apt_as_root update -qq
  local libraries
  libraries=$(apt-get install --simulate --no-install-recommends "$@" |
    awk '$1 == "Inst" && $2 ~ /^lib/ { print $2 }')
  # shellcheck disable=SC2086  # A word for each library.
  unpack_debian "$@" $libraries
}

# conda-forge lacks promtool. Debian's package is only unpacked: installing it would start a service.
prometheus_and_promtool() {
  if ! { command -v prometheus && command -v promtool; } > /dev/null; then
    command -v apt-get > /dev/null || {
      echo "these tests need prometheus and promtool on the PATH" >&2
      exit 2
    }
    apt-cache show prometheus &> /dev/null || apt_as_root update -qq
    packages=(prometheus)
    apt-cache show promtool 2> /dev/null | grep -q '^Version' && packages+=(promtool)
    unpack_debian "${packages[@]}"
  fi
}
