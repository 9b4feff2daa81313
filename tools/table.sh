# shellcheck shell=bash disable=SC2034
# Reads table.txt, and finds its tools.

root=$(realpath "$(dirname "${BASH_SOURCE[0]}")/..")
tools=$(realpath -m "$root/target/tools")
# Where Sixfold itself looks for further database servers.
if [ "$EUID" = 0 ]; then servers=/opt/sixfold; else servers=$root/target; fi
mapfile -t rows < <(grep -v '^\(#\|$\)' "$root/tools/table.txt")
PATH=$PATH:/usr/sbin:/sbin
# npm would keep its downloads and logs in the user's home directory.
export npm_config_cache=$tools/npm-cache

# Sets a variable for each column of a row.
select_row() {
    local rest
    read -r name groups source file variable rest <<<"$1"
    read -ra packages <<<"$rest"
}

# Whether the selected tool is in its usual place on this machine, or the user has named one.
is_on_machine() {
    case $variable in
        PATH) type -P "${file##*/}" >/dev/null && return ;;
        SIXFOLD_PG15_BIN) [ -z "${SIXFOLD_PG15_BIN:-}${SIXFOLD_PG_BIN:-}" ] || return 0 ;;
        SIXFOLD_*) [ -z "${!variable:-}" ] || return 0 ;;
    esac
    [[ $source =~ ^(system|debian|server|browser)$ ]] && compgen -G "/$file" >/dev/null
}

# Sets $home to the directory into which the selected tool was unpacked, if it was.
find_unpacked() {
    home=$tools/$name
    [ -e "$home/installed" ] && [ -e "$home/$file" ] && return
    home=$servers/$name
    [[ $variable = SIXFOLD_* && -e $home/$file ]]
}
