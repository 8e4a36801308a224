# shellcheck shell=bash
# The waits, accidents and starting points that the pages leave out. Needs hosts.sh.
#
# The timeout of a step bounds every wait.

# Values that a page shows in the arguments of etcdctl, and the real ones of this run.
declare -A real_values=([/mnt/]=$HOSTS/shared/)

# Makes etcdctl receive the value $2 wherever a page passes it $1.
stand_in() {
    real_values[$1]=$2
}

# Repeats the commands that an operator would repeat: a health check until it passes, and a
# membership change until the previous one has settled.
etcdctl() {
    local example output
    local early='unhealthy cluster|in sync with leader|not enough started members'
    for example in "${!real_values[@]}"; do
        set -- "${@//"$example"/"${real_values[$example]}"}"
    done

    case "$1 ${2-}" in
        'status ' | 'endpoint health')
            until output=$(command etcdctl "$@" 2>&1); do sleep 0.2; done
            ;;
        'member add' | 'member promote' | 'member remove' | 'witness set')
            until output=$(command etcdctl "$@" 2>&1) || ! [[ $output =~ $early ]]; do sleep 0.5; done
            ;;
        *)
            command etcdctl "$@"
            return
            ;;
    esac
    echo "$output"
}

retry() {
    until "$@" &> /dev/null; do sleep 0.2; done
}

# Waits until the command after the pattern $1 prints a matching line.
await_line() {
    until "${@:2}" 2>&1 | grep -q -e "$1"; do sleep 0.2; done
}

await_health() {
    etcdctl status > /dev/null
}

await_voters() {
    await_line "ok, $1 of $1 voters up" etcdctl status
}

# Waits until three members have backed up the revision $1.
await_backup() {
    local list=(etcdutl backup list --from="file://$HOSTS/shared/backups/prod")
    until (($("${list[@]}" 2>&1 | grep -c "to   revision $1 ") >= 3)); do sleep 0.2; done
}

back_up_often() {
    echo 'backup-log-interval: 100ms' | tee -a prod/m?/etcd.yaml > /dev/null
}

revision() {
    etcdctl get key -w fields | sed -n 's/^"Revision" : //p'
}

# Prints the present time, at a distance from the previous write.
now() {
    sleep 1
    date -u +%FT%T.%3NZ
}

lose_disk() {
    # shellcheck disable=SC2016 # The hosts expand the commands.
    on "$@" <<< 'is_running && kill -KILL $(< /var/lib/pid)
        while is_running; do sleep 0.1; done; rm -rf /var/lib/etcd/data'
}

# Puts a newly installed machine in the place of the host $1.
lose_host() {
    lose_disk "$1"
    rm -r "${HOSTS:?}/$1"
    make_host "$1"
}

# Writes a key every 0.1 s.
start_writing() {
    (
        for ((n = 0; ; n++)); do
            [[ -e written.stop ]] && break
            etcdctl put w/$n x > /dev/null 2>&1 && echo w/$n >> written
            sleep 0.1
        done
    ) &
}

# Prints the acknowledged keys that are lost.
stop_writing() {
    touch written.stop
    wait
    etcdctl get --prefix w/ --keys-only | sort | comm -13 - <(sort written)
}

# Installs the files of prod/$1 on that host.
install_files() {
    scp -r "prod/$1" "$1:"
    on "$1" <<< "install -D -o etcd -g etcd -m 600 -t /etc/etcd $1/*"
}

# Starts the generated members on the named hosts, as production.md does for three.
deploy() {
    local host
    for host; do install_files "$host"; done
    on "$@" <<< 'echo ETCD_CONFIG_FILE=/etc/etcd/etcd.yaml > /etc/default/etcd
        etcdutl cluster found --data-dir=/var/lib/etcd/data > /dev/null && systemctl start etcd'
    etcdctl context import prod/client/contexts.yaml --use &> /dev/null
}

# Starts three members whose URLs have the scheme $1. The other arguments are for their context.
start_with_variables() {
    local n all=m1=$1://127.0.0.1:2380,m2=$1://127.0.0.2:2380,m3=$1://127.0.0.3:2380
    for n in 1 2 3; do
        printf '%s\n' "ETCD_INITIAL_CLUSTER=$all" \
            ETCD_{LISTEN,INITIAL_ADVERTISE}_PEER_URLS="$1://127.0.0.$n:2380" \
            ETCD_{LISTEN,ADVERTISE}_CLIENT_URLS="$1://127.0.0.$n:2379" >> "$HOSTS/m$n/etc/default/etcd"
    done
    on m1 m2 m3 <<< 'systemctl start etcd'
    local endpoints=$1://127.0.0.1:2379,$1://127.0.0.2:2379,$1://127.0.0.3:2379
    etcdctl context add old --use --endpoints="$endpoints" "${@:2}" &> /dev/null
}

start_plain_cluster() {
    start_with_variables http
}

# Starts Debian's etcd with TLS and authentication. The client's certificate logs in as root.
start_debian_cluster() {
    local n
    {
        etcdutl tls ca prod/ca
        etcdutl tls issue client admin --ca prod/ca --user root --output-dir prod/client
        for n in 1 2 3; do
            etcdutl tls issue member m$n --ca prod/ca --host 127.0.0.$n --output-dir prod/m$n
        done
    } > /dev/null

    for n in 1 2 3; do
        install_files m$n
        touch "$HOSTS/m$n/lib/runs-debian"
        printf 'ETCD_%s\n' CERT_FILE=/etc/etcd/server.crt KEY_FILE=/etc/etcd/server.key \
            PEER_CERT_FILE=/etc/etcd/peer.crt PEER_KEY_FILE=/etc/etcd/peer.key \
            TRUSTED_CA_FILE=/etc/etcd/ca.crt PEER_TRUSTED_CA_FILE=/etc/etcd/peer-ca.crt \
            {,PEER_}CLIENT_CERT_AUTH=true > "$HOSTS/m$n/etc/default/etcd"
    done
    start_with_variables https \
        --cacert=prod/client/ca.crt --cert=prod/client/client.crt --key=prod/client/client.key

    {
        etcdctl user add root --new-user-password=topsecret
        etcdctl role add root
        etcdctl user grant-role root root
        etcdctl auth enable
    } > /dev/null
    await_line '"etcdcluster":"3.4' curl -s --cacert prod/client/ca.crt \
        --cert prod/client/client.crt --key prod/client/client.key https://127.0.0.1:2379/version
}

# Starts the etcd $1 as a user's own unit would, with quoin's tarball unpacked on each host.
start_tarball_cluster() {
    local host
    for host in "$HOSTS"/m[123]; do
        install "$1" "$host/local/etcd"
        mkdir "$host/home/quoin-v1-linux-amd64"
        ln -s /var/lib/bin/{etcd,etcdutl} "$host/home/quoin-v1-linux-amd64"
        echo ETCD_DATA_DIR=/var/lib/etcd > "$host/etc/default/etcd"
    done
    start_plain_cluster
    await_line '"etcdcluster":"3.5' curl -s http://127.0.0.1:2379/version
}

kill_members() {
    # shellcheck disable=SC2016 # The hosts expand the commands.
    on m1 m2 m3 <<< 'kill -KILL $(< /var/lib/pid)'
}

count_quoin_members() {
    etcdctl status | grep -c '^m[0-9] .* quoin '
}

# Starts a second cluster with the context staging.
start_staging() {
    etcdutl cluster init staging --member s1=127.0.0.9 > /dev/null
    (cd staging/s1 && exec etcd --config-file etcd.yaml &> etcd.log) &
    etcdctl context import staging/client/contexts.yaml &> /dev/null
    retry etcdctl --context=staging endpoint health
}

# Creates two CAs with OpenSSL. Every connection between the hosts comes from 127.0.0.1, which the
# peer certificates of m2 and m3 would not list, so the members do not check that address.
make_own_cas() {
    local ca
    for ca in ca peer-ca; do
        openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 3650 \
            -subj /CN=$ca -keyout $ca.key -out $ca.crt 2> /dev/null
    done
    echo '  skip-client-san-verification: true' | tee -a prod/m?/etcd.yaml > /dev/null
}

# Waits until autopilot has promoted a learner, and the member $1 has another ID than $2.
await_replacement() {
    until etcdctl member list 2>&1 | grep "started, $1," | grep -qv "^$2,"; do sleep 0.2; done
    await_voters 3
}

# Restores backup.db on the host with the number $1, as restore.md shows it for m1.
restore_with_flags() {
    local all=m1=https://127.0.0.1:2380,m2=https://127.0.0.2:2380,m3=https://127.0.0.3:2380
    scp backup.db "m$1:"
    on "m$1" <<< "etcdutl snapshot restore backup.db --data-dir=/var/lib/etcd/data --name=m$1 \
        --initial-advertise-peer-urls=https://127.0.0.$1:2380 --initial-cluster=$all 2> /dev/null
        chown -R etcd:etcd /var/lib/etcd/data"
}
