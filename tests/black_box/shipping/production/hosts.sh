# shellcheck shell=bash
# Stands in for ssh, scp, systemd and apt, so that a page can operate several hosts.
#
# A host is a directory. A command on it runs in a mount namespace with the host's own /etc,
# /var/lib and /usr/local/bin, and a shared /mnt. The hosts share the network. Without root, the
# user etcd is root in a user namespace. The timeout of a step bounds every wait.

export PROGRAMS=$PWD/target/release HOSTS=$PWD/hosts USER_ID=0
export PATH=$PROGRAMS:$PATH:/usr/sbin
export ETCDCTL_DIAL_TIMEOUT=30s ETCDCTL_COMMAND_TIMEOUT=30s
namespaces=(--mount --map-root-user)
if ((EUID == 0)); then
    USER_ID=942
    namespaces=(--mount)
fi

make_host() {
    local root=$HOSTS/$1
    mkdir -p "$root"/{etc/default,lib/bin,local,home}
    install -d -m 700 "$root/lib/etcd"
    ((USER_ID == 0)) || chown $USER_ID:$USER_ID "$root/lib/etcd"
    echo "etcd:x:$USER_ID:$USER_ID::/var/lib/etcd:" > "$root/etc/passwd"
    echo "etcd:x:$USER_ID:" > "$root/etc/group"
    touch "$root"/lib/bin/{etcd,etcdutl,debian-etcd} "$root/etc/default/etcd"
}

# Runs the commands of its input on the named hosts in parallel, and prints the outputs in order.
on() (
    commands=$(cat)
    for host; do
        # shellcheck disable=SC2029 # The commands are already complete.
        ssh "$host" "$commands" > "$HOSTS/$host.out" 2>&1 < /dev/null &
    done
    wait
    for host; do cat "$HOSTS/$host.out"; done
)

ssh() {
    unshare "${namespaces[@]}" bash -c 'enter "$@"' enter "$@"
}

enter() {
    local root=$HOSTS/$1 program
    # The user etcd may be unable to reach the directory of the programs.
    for program in etcd etcdutl debian-etcd; do
        mount --bind "$PROGRAMS/$program" "$root/lib/bin/$program" || return
    done
    cd "$root/home" && mount --rbind "$root/lib" /var/lib && mount --bind "$root/etc" /etc &&
        mount --bind "$root/local" /usr/local/bin &&
        mount --bind "$HOSTS/shared" /mnt && PATH=/var/lib/bin:$PATH THIS_HOST=$1 exec bash -c "${*:2}"
}

# Like scp, cp keeps the owner and the mode of an existing file.
scp() {
    local argument paths=()
    for argument; do
        case $argument in
            -*) ;;
            *:/*) paths+=("$HOSTS/${argument/:/}") ;;
            *:*) paths+=("$HOSTS/${argument/://home/}") ;;
            *) paths+=("$argument") ;;
        esac
    done
    cp -r "${paths[@]}"
}

# Only `runuser -u etcd -- COMMAND`.
runuser() {
    (exec_as_etcd "${@:4}")
}

exec_as_etcd() {
    ((USER_ID == 0)) || set -- setpriv --reuid=$USER_ID --regid=$USER_ID --clear-groups "$@"
    exec "$@"
}

# Switches between quoin's package files and Debian's packages. Both restart the service.
apt() {
    case "$*" in
        'install ./etcd-server_'*) rm -f /var/lib/runs-debian ;;
        'install --allow-downgrades '*) touch /var/lib/runs-debian ;;
        *) echo "apt $*: not simulated" >&2 && return 1 ;;
    esac
    systemctl restart etcd
}

apt-mark() {
    :
}

systemctl() {
    case "$*" in
        'start etcd') start_service && await_service ;;
        'start --no-block etcd') start_service ;;
        'stop etcd' | 'disable --now etcd') stop_service ;;
        'restart etcd') stop_service && start_service && await_service ;;
        'restart --no-block etcd') stop_service && start_service ;;
        *) echo "systemctl $*: not simulated" >&2 && return 1 ;;
    esac
}

start_service() {
    is_running && return
    local program=etcd
    [[ -e /var/lib/runs-debian ]] && program=debian-etcd
    [[ -e /usr/local/bin/etcd ]] && program=/usr/local/bin/etcd
    : > /var/lib/log
    (
        set -a
        export ETCD_NAME=$THIS_HOST ETCD_DATA_DIR=/var/lib/etcd/default
        # shellcheck source=/dev/null
        . /etc/default/etcd
        read -ra arguments <<< "${DAEMON_ARGS-}"
        cd / && exec_as_etcd $program "${arguments[@]}"
    ) >> /var/lib/log 2>&1 < /dev/null &
    echo $! > /var/lib/pid
}

# Returns when the member serves, as with Type=notify.
await_service() {
    until grep -qE 'serving client (traffic|requests)|the witness is ready' /var/lib/log; do
        is_running || { tail -n 5 /var/lib/log && return 1; }
        sleep 0.1
    done
}

stop_service() {
    is_running && kill "$(< /var/lib/pid)"
    while is_running; do sleep 0.1; done
    rm -f /var/lib/pid
}

is_running() {
    [[ -e /var/lib/pid ]] && kill -0 "$(< /var/lib/pid)" 2> /dev/null
}

show_logs() {
    tail -n 6 "$HOSTS"/m?/lib/log | cut -c -400
}

export -f enter runuser exec_as_etcd apt apt-mark systemctl
export -f start_service await_service stop_service is_running
install -d -m 777 "$HOSTS/shared/backups"
for host in m1 m2 m3 m4; do make_host $host; done
