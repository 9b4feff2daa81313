# shellcheck shell=bash
# Functions that unpack the programs of a Debian release into a directory, with the libraries that they need, so that
# they run on another release. They need no root, and change nothing outside the directory.

# begin SUITE DIRECTORY: reads the release's package lists, and sets $target.
begin() {
    local mirror=${DEBIAN_MIRROR:-http://deb.debian.org/debian}
    target=$(realpath -m "$2")
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT

    mkdir -p "$work/lists/partial" "$work/archives/partial" "$target"
    touch "$work/status"
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $1 main" >"$work/sources.list"
    apt=(apt-get -qq -o "Dir::State=$work" -o "Dir::State::status=$work/status" -o "Dir::Cache=$work"
        -o "Dir::Etc::SourceList=$work/sources.list" -o Dir::Etc::SourceParts=- -o Acquire::Languages=none
        -o "APT::Sandbox::User=$(id -un)")
    "${apt[@]}" update
}

download_with_dependencies() {
    "${apt[@]}" install --yes --download-only --no-install-recommends "$@"
}

download_alone() {
    (cd "$work/archives" && "${apt[@]}" download "$@")
}

unpack() {
    local package
    for package in "$work"/archives/*.deb; do
        dpkg-deb --extract "$package" "$target"
    done
    chmod -R a+rX "$target"
}

# Makes programs use the unpacked loader and libraries. Links and scripts are left alone.
relocate() {
    local machine loader program
    machine=$(uname -m)-linux-gnu
    loader=$(find "$target" -type f -name 'ld-linux*.so.*' -print -quit)
    for program in "$@"; do
        if [ ! -L "$program" ] && patchelf --print-interpreter "$program" >/dev/null 2>&1; then
            patchelf --set-interpreter "$loader" "$program"
            patchelf --force-rpath --set-rpath "$target/usr/lib/$machine:$target/lib/$machine" "$program"
        fi
    done
}
