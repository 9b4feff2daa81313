# shellcheck shell=bash
# Gets Debian's packages. Only install_on_system needs root, or changes anything outside the tools' directory.

install_on_system() {
    local defaults=/etc/postgresql-common/createcluster.d
    [ "$EUID" = 0 ] || fail "Missing: $*. To install: sudo apt-get install $*"
    echo "To install on this machine, with their dependencies: $*"
    if [[ " $* " = *" postgresql-15 "* ]]; then
        # Otherwise the package creates a cluster and starts it.
        mkdir -p $defaults
        trap 'rm -f /etc/postgresql-common/createcluster.d/sixfold.conf' EXIT
        echo "create_main_cluster = false" >$defaults/sixfold.conf
    fi
    apt-get update -qq -o Acquire::Retries=0 -o Acquire::http::Timeout=30 || true
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@"
}

# read_lists [SUITE]: points apt at its own package lists, from this machine's sources or else those of a Debian release.
read_lists() {
    local mirror=${SIXFOLD_DEBIAN_MIRROR:-${DEBIAN_MIRROR:-http://deb.debian.org/debian}}
    command -v apt-get >/dev/null || fail "Missing: apt, which downloads ${packages[*]}."
    apt_state=$tools/apt/${1:-machine}
    rm -rf "$apt_state/archives"
    mkdir -p "$apt_state"/{lists,archives}/partial "$home"
    apt_options=(-o "Dir::State::lists=$apt_state/lists" -o "Dir::Cache=$apt_state" -o Debug::NoLocking=true
        -o Dir::Cache::pkgcache=packages.bin -o Acquire::Languages=none -o Acquire::http::Timeout=30 -o "APT::Sandbox::User=$(id -un)")
    if (($#)); then
        touch "$apt_state/status"
        echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $1 main" >"$apt_state/sources.list"
        apt_options+=(-o "Dir::State::status=$apt_state/status" -o "Dir::Etc::SourceList=$apt_state/sources.list" -o Dir::Etc::SourceParts=-)
    fi
    if [ -z "$(find "$apt_state" -maxdepth 1 -name updated -mmin -60)" ]; then
        # One of the machine's other sources may be unreachable.
        if apt-get -qq "${apt_options[@]}" --error-on=any update; then touch "$apt_state/updated"; fi
    fi
}

download_with_dependencies() {
    apt-get -qq "${apt_options[@]}" install --yes --reinstall --download-only --no-install-recommends "$@"
}

download_alone() {
    (cd "$apt_state/archives" && apt-get -qq "${apt_options[@]}" download "$@")
}

unpack_downloads() {
    local package
    for package in "$apt_state"/archives/*.deb; do
        dpkg-deb --extract "$package" "$home"
        rm "$package"
    done
    # Nothing updates these copies, so none may run with its owner's rights.
    chmod -R a+rX,ug-s "$home"
}

library_path() {
    echo "$home/usr/lib/$HOSTTYPE-linux-gnu:$home/lib/$HOSTTYPE-linux-gnu"
}

# Makes the unpacked programs use the unpacked libraries, and the loader if that is among them.
relocate() {
    local loader program patchelf
    [ -n "$(find "$home" -path "*/lib/$HOSTTYPE-linux-gnu/lib*.so.*" -print -quit)" ] || return 0
    tools/install patchelf
    patchelf=$(tools/run sh -c 'command -v patchelf')
    loader=$(find "$home" -type f -name 'ld-linux*.so.*' -print -quit)
    while read -r program; do
        # Scripts have no interpreter of this kind.
        "$patchelf" --print-interpreter "$program" >/dev/null 2>&1 || continue
        [[ -n $loader || $(LD_LIBRARY_PATH=$(library_path) ldd "$program") = *"$home"/* ]] || continue
        [ -z "$loader" ] || "$patchelf" --set-interpreter "$loader" "$program"
        "$patchelf" --force-rpath --set-rpath "$(library_path)" "$program"
    done < <(find "$home" -type f -regex '.*/s?bin/[^/]*')
    # A library with a search path of its own, such as LLVM's, ignores that of the program.
    while read -r program; do
        [ -z "$("$patchelf" --print-rpath "$program")" ] || "$patchelf" --remove-rpath "$program"
    done < <(find "$home" -type f \( -name 'libLLVM*.so*' -o -name llvmjit.so \))
}
