# shellcheck shell=bash disable=SC2154
# The check "resize" of scripts/check-containers, which sources this file. It runs the units
# biplane-feed and biplane-standby@ with the commands of "Resize a cluster" in
# docs/reference/standbys.md.
#
# A cluster is a list of hosts, in the order of their replica ids.

# The commands of step $1 in the manual, for replica $2.
step() {
    local commands
    commands=$(sed -n '/^## Resize a cluster/,/^## Rehearse/p' "$root/docs/reference/standbys.md" |
        awk -v step="$1." '/^[0-9]\. /{ here = $1 == step } /^ *```/{ code = !code; next } here && code')
    [[ -n $commands ]] || fail "step $1 of the manual has no commands"
    sed -E "s,(@|next-|standby-|--replica-id |/biplane/)0\b,\1${2:-0},g" <<<"$commands"
}

# Runs the lines $2 on host $1 as an operator does, in a folder that only root can read.
operate() { quietly on "$1" "cd /root; $2"; }

# The unit $2 on host $1 has ended by itself, without an error, and has never been restarted.
has_ended() {
    local state
    state=$(on "$1" "systemctl show -p ActiveState -p Result -p NRestarts $2" | sort | xargs)
    echo "$2: $state"
    [[ $state == "ActiveState=inactive NRestarts=0 Result=success" ]]
}

# The present run of the unit $2 on host $1 has logged the pattern $3.
has_logged() {
    prints "$3" on "$1" "journalctl _SYSTEMD_INVOCATION_ID=\$(systemctl show -P InvocationID $2)"
}

addresses_of() { printf '127.0.0.1:300%s\n' "$@"; }

# Writes standard input to the file $3 with the mode $2 on host $1.
put() { podman --log-level error exec -i "host-$1" install -m "$2" /dev/stdin "$3"; }

# Gives all hosts the backup $2 of the cluster $1, and the further variables $3...
write_backup_env() {
    local host addresses
    addresses=$(sed -E 's|[0-9]|http://host-&:3000|g; s/ /,/g' <<<"$1")
    for host in 0 1 2 3; do
        printf '%s\n' "BACKUP=$2" "BIPLANE_ADDRESS=$addresses" "BIPLANE_TOKEN=$access_token" \
            "${@:3}" | put $host 600 /etc/biplane/backup.env
    done
}

# Step 1, with the feed on host $1, for the new cluster $2.
follow() {
    local id new
    read -ra new <<<"$2"
    # The standbys come first, so they have to wait for a backup.
    for id in "${!new[@]}"; do
        roster "${new[@]}" | put "${new[id]}" 644 /etc/biplane/next.toml
        operate "${new[id]}" "$(step 1 "$id" | grep standby)"
    done
    operate "$1" "$(step 1 | grep -v standby)"
    await_standbys "$2"
}

await_standbys() {
    local host id=0
    for host in $1; do await has_logged "$host" biplane-standby@$((id++)) "which is * s old"; done
}

# Steps 2 to 6, with the feed on host $1, from the cluster $2 to the cluster $3.
switch_over() {
    local id name old new began=$SECONDS
    read -ra old <<<"$2"
    read -ra new <<<"$3"
    operate "$1" "$(step 2; step 3)"
    grep -q "It is final" "$work/output" || fail "not final: $(<"$work/output")"
    name=$(sed -n 's/.*It is generation \([^;]*\);.*/\1/p' "$work/output")
    await has_ended "$1" biplane-feed

    for id in "${!new[@]}"; do
        operate "${new[id]}" "$(step 4 "$id" | sed "s/\bNAME\b/$name/")"
        await has_ended "${new[id]}" "biplane-standby@$id"
        quietly on "${new[id]}" "! find /var/lib/biplane ! -user biplane | grep ."
    done

    for id in "${!old[@]}"; do operate "${old[id]}" "systemctl disable --now biplane@$id"; done
    operate "$1" "systemctl disable --now biplane-feed"
    for id in "${!new[@]}"; do operate "${new[id]}" "systemctl disable --now biplane-standby@$id"; done

    for id in "${!new[@]}"; do operate "${new[id]}" "$(step 6 "$id")"; done
    await ask "$(addresses_of "${new[0]}")" /health/ready
    echo "   steps 2 to 6 in $((SECONDS - began)) s"
}

# Starts the bucket s3://bucket, and sets `bucket` to the variables that lead there.
start_bucket() {
    quietly podman run -d --name store --network hosts -p 127.0.0.1:9000:9000 \
        -v "$minio:/minio:ro" -e MINIO_ROOT_USER=check -e "MINIO_ROOT_PASSWORD=$secret" \
        --env=MINIO_{UPDATE,CALLHOME_ENABLE,BROWSER}=off localhost/base \
        sh -c 'mkdir -p /store/bucket && exec /minio server /store'
    await curl -sSf --noproxy '*' 127.0.0.1:9000/minio/health/cluster
    bucket=(AWS_ACCESS_KEY_ID=check "AWS_SECRET_ACCESS_KEY=$secret" AWS_ENDPOINT_URL=http://store:9000)
}

check_resize() {
    local host access_token bucket nodes
    write_cluster_files IGGY_ENCRYPTION_ENABLED=true "IGGY_ENCRYPTION_KEY=$(openssl rand -base64 32)"
    for host in 0 1 2 3; do start_host $host -v backups:/backups; done
    for host in 0 1 2; do install_unit $host new; done
    # A new host gets all but a running node.
    install_unit 3 new '/^systemctl enable/d'
    quietly on 1 "chown biplane: /backups"
    mapfile -t nodes < <(addresses_of 0 1 2)
    begin "${nodes[0]}"
    goes_on before "${nodes[@]}"
    access_token=$(on 0 "BIPLANE_PASSWORD=$password biplane token create backup --username iggy")

    # Through a directory. Host 0 stays, 2 stays as another replica, 1 leaves, and 3 is new.
    write_backup_env "0 1 2" /backups/prod
    follow 1 "0 2 3"
    goes_on followed "${nodes[@]}"
    quietly podman restart host-{1,3}
    await has_logged 1 biplane-feed "It is generation"
    await_standbys "0 2 3"
    goes_on booted-while-following "${nodes[@]}"
    switch_over 1 "0 1 2" "0 2 3"
    mapfile -t nodes < <(addresses_of 0 2 3)
    goes_on moved "${nodes[@]}"
    quietly on 0 "test -f /etc/biplane/cluster.toml.~1~; biplane verify /var/lib/biplane/0.~1~"

    # Through a bucket, to one node on the host of the feed.
    start_bucket
    write_backup_env "0 2 3" s3://bucket/prod "${bucket[@]}" 'BACKUP_FLAGS="--timeout 50s"'
    follow 0 0
    goes_on followed-in-a-bucket "${nodes[@]}"
    switch_over 0 "0 2 3" 0
    local kept=$sent
    goes_on shrunk "${nodes[0]}"

    quietly podman restart host-{0,1,2,3}
    goes_on booted "${nodes[0]}"
    for host in 0 1 2 3; do await on $host "systemctl is-active multi-user.target"; done
    for host in 1 2 3; do quietly on $host "! systemctl list-units --plain 'biplane*' | grep service"; done
    quietly on 0 "! systemctl list-units --plain 'biplane-*' | grep service"

    # The way back, which loses the successor's writes.
    operate 0 "systemctl disable --now biplane@0
        mv /var/lib/biplane/0 /var/lib/biplane/successor; mv /var/lib/biplane/0.~2~ /var/lib/biplane/0
        mv /etc/biplane/cluster.toml.~2~ /etc/biplane/cluster.toml; systemctl enable --now biplane@0"
    operate 2 "systemctl enable --now biplane@1"
    operate 3 "systemctl enable --now biplane@2"
    operate 0 "set -a; . /etc/biplane/backup.env; biplane freeze --undo"
    sent=$kept
    goes_on went-back "${nodes[@]}"
}
