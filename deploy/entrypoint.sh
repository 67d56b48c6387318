#!/bin/bash
# What `biplane` means in the image: the binary, on the volume that has the node's data.
#
# The image's own volume is /var/lib/biplane, and deployments written for Apache Iggy mount one at
# /app/local_data. Without the latter this script changes nothing. With it, data is used where it
# lies, and a new node starts there. Nothing is ever moved, so an older image still finds its data.
set -euo pipefail
# Process 1 ignores a signal that has no handler.
trap 'exit 143' TERM INT

binary=/usr/local/bin/biplane
own_volume=/var/lib/biplane
iggy_volume=/app/local_data

say() { echo "biplane: $*" >&2; }
refuse() { say "$@"; exit 1; }
has_data() { [[ -e $1/metadata || -e $1/streams || -e $1/state ]]; }
is_in_iggy_volume() { [[ $1/ == "$iggy_volume"/* ]]; }

# Of the folders $1, which the binary would take, and $2 in Apache Iggy's volume, sets IGGY_PATH.
choose() {
    local own=$1 iggy=$2 note=$2/data-is-elsewhere.txt
    if has_data "$own" && has_data "$iggy"; then
        refuse "both $own and $iggy hold data. What to do: set IGGY_PATH to the one to use"
    elif has_data "$own"; then
        say "warning: the data is in $own and stays there, outside the volume at $iggy_volume." \
            "To move it, stop this container and run: docker run --rm --user 0 --volumes-from" \
            "CONTAINER --entrypoint sh IMAGE -c 'cp -a $own/. $iggy && sync && rm -r $own/*'"
        # That volume may have no name, and then a later container does not get it.
        { mkdir -p "$iggy" && echo "The node's data is in the volume at $own." >"$note"; } ||
            say "warning: a container without the volume at $own_volume will start empty"
        return
    elif has_data "$iggy"; then
        rm -f "$note" 2>/dev/null || true
    elif has_data $own_volume || has_data $own_volume/local_data; then
        refuse "$iggy is empty, and the volume at $own_volume holds data that \`path\` does not" \
            "name. What to do: set IGGY_PATH to the folder to use"
    elif [[ -e $note && -z $is_fresh ]]; then
        refuse "an earlier container kept the data in $own, in a volume that this one lacks." \
            "What to do: find it with \`docker volume ls\` and mount it at $own_volume, or" \
            "delete $note to start empty"
    fi
    [[ ! -e $iggy || -w $iggy ]] || refuse "user $UID cannot write $iggy. What to do: give it the" \
        "volume: docker run --rm --user 0 --volumes-from CONTAINER --entrypoint chown IMAGE" \
        "-R $UID $iggy"
    [[ -z $is_fresh ]] || rm -f "$note"
    export IGGY_PATH=$iggy
}

# Other commands open no data folder unless they are given one.
case ${1:-serve} in
serve | restore | recover | -*) ;;
*) exec $binary "$@" ;;
esac
mount=$(findmnt --noheadings --first-only --output TARGET --target $iggy_volume) || mount=/
[[ $mount != / ]] || has_data $iggy_volume || exec $binary "$@"

config='' is_fresh='' previous=''
for argument; do
    case $argument in
    --data | --data=* | -h | --help | -V | --version) exec $binary "$@" ;;
    --config=*) config=${argument#*=} ;;
    -f | --fresh) is_fresh=yes ;;
    esac
    [[ $previous != --config ]] || config=$argument
    previous=$argument
done

path=$("$binary" config path --if-set ${config:+"--config=$config"})
here=$(realpath -m -- "${path:-$own_volume}")
# Apache Iggy's image works in /app, so there its `path = "local_data"` means the volume.
there=$(cd /app && realpath -m -- "${path:-$iggy_volume}")
if ! is_in_iggy_volume "$there"; then
    say "warning: the data folder is set to $here, outside the volume at $iggy_volume"
elif [[ $here != "$there" ]]; then
    choose "$here" "$there"
fi
exec $binary "$@"
