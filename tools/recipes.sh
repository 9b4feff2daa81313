# shellcheck shell=bash
# A function for each SOURCE of table.txt. It fills $home with the row's $packages.

from_debian() {
    read_lists
    download_with_dependencies "${packages[@]}"
    unpack_downloads
    relocate
}

from_server() {
    from_debian
    "$home/$file" --version >/dev/null
    # Sixfold looks here by itself.
    ln -sfn "$home/${file%/bin/*}" "$servers/$name"
    echo "For psql and the other clients: export PATH=$servers/$name/bin:\$PATH"
}

# Without the packages' dependencies.
from_data() {
    read_lists
    download_alone "${packages[@]}"
    unpack_downloads
}

from_trixie() {
    read_lists trixie
    download_with_dependencies "${packages[@]}"
    unpack_downloads
    relocate
    "$home/$file" --version >/dev/null
}

# The row's packages bring tools and plugins. Their own dependencies are for the service and for Perl scripts.
from_mariadb() {
    read_lists trixie
    download_with_dependencies mariadb-server-core mariadb-client-core
    download_alone "${packages[@]}"
    unpack_downloads
    relocate
    "$home/usr/sbin/mariadbd" --no-defaults --version >/dev/null
}

# Only Debian's unstable distribution has MySQL. Its version changes without notice, so the series is checked.
from_mysql() {
    read_lists unstable
    download_with_dependencies "${packages[@]}"
    unpack_downloads
    relocate
    [[ $("$home/$file" --no-defaults --version) = *" Ver ${name#*-}."* ]] || fail "Debian no longer has MySQL ${name#*-}."
}

# The tests come with their own copy of the server, since both must be of one release.
from_mysql_tests() {
    read_lists unstable
    download_with_dependencies mysql-server-core mysql-client-core
    download_alone "${packages[@]}" mysql-server mysql-client
    unpack_downloads
    relocate
    # The test runner looks for all programs in one place.
    ln -sfr "$home"/usr/lib/mysql-test/bin/{comp_err,mysql?*test,mysqltest*} "$home/usr/bin/"
}

# pg_upgrade of 18.6 cannot read the tables of later releases than this one.
from_old_minor() {
    local version
    read_lists
    version=$(apt-cache "${apt_options[@]}" madison postgresql-15 | awk '$3 ~ /^15\.18-/ && !found++ { print $3 }')
    [ -n "$version" ] || fail "Debian no longer has PostgreSQL 15.18. The tests of major upgrades need 18.7 or later instead."
    download_with_dependencies --allow-downgrades "${packages[@]/%/=$version}"
    unpack_downloads
    relocate
}

# Debian's own launcher and font configuration have absolute paths.
from_browser() {
    [ -d console/node_modules ] || fail "Missing: console/node_modules, which drives the browser."
    read_lists
    download_with_dependencies "${packages[@]}" chromium-common
    unpack_downloads
    echo "<fontconfig><dir>$home/usr/share/fonts</dir><cachedir>$home/font-cache</cachedir></fontconfig>" >"$home/fonts.conf"
    printf '#!/bin/bash\nFONTCONFIG_FILE=%q LD_LIBRARY_PATH=%q exec %q "$@"\n' "$home/fonts.conf" \
        "$(library_path):$home/usr/lib/$HOSTTYPE-linux-gnu/pulseaudio" "$home/usr/lib/chromium/chromium" >"$home/$file"
    "$home/$file" --version
}

require_micromamba() {
    command -v micromamba >/dev/null || fail "Missing: micromamba, which gets $name from conda-forge. See https://mamba.readthedocs.io."
}

from_conda() {
    require_micromamba
    tools/micromamba create --yes --quiet --prefix "$home" --channel conda-forge "${packages[@]}"
    chmod -R a+rX "$home"
}

from_kubernetes() {
    require_micromamba
    read_lists
    "${packages[0]}" "$home" "${apt_options[@]}"
}

from_python() {
    python3 -c 'import ensurepip' 2>/dev/null || install_on_system python3-venv
    python3 -m venv "$home"
    "$home/bin/pip" install --quiet --disable-pip-version-check --no-cache-dir --no-compile -r "${packages[0]}"
}

# Node looks for packages only beside the sources.
from_npm() {
    tools/run sh -c 'command -v npm' >/dev/null || fail "Missing: npm."
    (cd console && ../tools/run npm ci --no-audit --no-fund --ignore-scripts)
    mkdir -p "$home"
    ln -s "$root/console/node_modules" "$home/node_modules"
}

from_host() {
    [ "$EUID" = 0 ] || fail "Only root can build the disk of a test host."
    "${packages[0]}" "${name#*/}" "$home" >"$home.log" 2>&1 || fail "$(tail "$home.log")"
}

driver_version() {
    sed -n "s/^$1.*==//p" "${packages[0]}"
}

# Only Django's source distribution has its tests.
from_django() {
    home=$home/venv from_python
    "$home/venv/bin/pip" download --quiet --disable-pip-version-check --no-cache-dir --no-deps --no-binary django \
        --dest "$home" "django==$(driver_version Django)"
    tar -xzf "$home"/django-*.tar.gz -C "$home" --strip-components=1 --wildcards --no-wildcards-match-slash '*/tests'
}

# psycopg's source distribution has no tests, so they come from its repository. The drivers themselves come from wheels.
from_drivers() {
    home=$home/venv from_python
    "$home/venv/bin/pip" download --quiet --disable-pip-version-check --no-cache-dir --no-deps --no-binary asyncpg \
        --dest "$home" "asyncpg==$(driver_version asyncpg)"
    mkdir "$home/asyncpg"
    tar -xzf "$home"/asyncpg-*.tar.gz -C "$home/asyncpg" --strip-components=1 --wildcards '*/tests'
    git -c advice.detachedHead=false clone --quiet --depth 1 --branch "$(driver_version psycopg)" \
        "${PSYCOPG_REPOSITORY:-https://github.com/psycopg/psycopg}" "$home/psycopg"
    rm -rf "$home"/psycopg/psycopg*
}
