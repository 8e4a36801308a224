# shellcheck shell=bash
# Stands in for ssh, scp and systemd, so that a page can operate three hosts.
#
# A host is a directory. A command on it runs in a mount namespace with the host's own /etc and
# /var/lib, and a shared /mnt. The hosts share the network. Without root, the user etcd is root in a
# user namespace.

export PATH=$PWD/target/release:$PATH:/usr/sbin HOSTS=$PWD/hosts USER_ID=0
export ETCDCTL_DIAL_TIMEOUT=30s ETCDCTL_COMMAND_TIMEOUT=30s
namespaces=(--mount --map-root-user)
if ((EUID == 0)); then
    USER_ID=4242
    namespaces=(--mount)
fi

make_host() {
    local root=$HOSTS/$1
    mkdir -p "$root"/{etc/default,lib/bin,home}
    install -d -m 700 "$root/lib/etcd"
    ((USER_ID == 0)) || chown $USER_ID:$USER_ID "$root/lib/etcd"
    echo "etcd:x:$USER_ID:$USER_ID::/var/lib/etcd:" > "$root/etc/passwd"
    echo "etcd:x:$USER_ID:" > "$root/etc/group"
    touch "$root"/lib/bin/{etcd,etcdutl} "$root/etc/default/etcd"
}

ssh() {
    unshare "${namespaces[@]}" bash -c 'enter "$@"' enter "$@"
}

enter() {
    local root=$HOSTS/$1 program
    # The user etcd may be unable to reach the directory of the programs.
    for program in etcd etcdutl; do
        mount --bind "$(command -v $program)" "$root/lib/bin/$program" || return
    done
    cd "$root/home" && mount --rbind "$root/lib" /var/lib && mount --bind "$root/etc" /etc &&
        mount --bind "$HOSTS/shared" /mnt && PATH=/var/lib/bin:$PATH THIS_HOST=$1 exec bash -c "${*:2}"
}

# Like scp, cp keeps the owner and the mode of an existing file.
scp() {
    local target=${*: -1}
    local path=${target#*:}
    cp -r "${@:2:$#-2}" "$HOSTS/${target%%:*}${path:-/home}"
}

# Only `sudo -u etcd COMMAND`.
sudo() {
    (exec_as_etcd "${@:3}")
}

exec_as_etcd() {
    ((USER_ID == 0)) || set -- setpriv --reuid=$USER_ID --regid=$USER_ID --clear-groups "$@"
    exec "$@"
}

systemctl() {
    case "$*" in
        'start etcd') start_service ;;
        'stop etcd') stop_service ;;
        'restart etcd') stop_service && start_service ;;
        *) echo "systemctl $*: not simulated" >&2 && return 1 ;;
    esac
}

# Returns when the member serves, as with Type=notify. The step's timeout bounds the wait.
start_service() {
    : > /var/lib/log
    (
        set -a
        export ETCD_NAME=$THIS_HOST ETCD_DATA_DIR=/var/lib/etcd/default
        # shellcheck source=/dev/null
        cd / && . /etc/default/etcd && exec_as_etcd etcd
    ) >> /var/lib/log 2>&1 < /dev/null &
    echo $! > /var/lib/pid
    until grep -q 'serving client traffic' /var/lib/log; do
        kill -0 $! 2> /dev/null || { tail -n 5 /var/lib/log && return 1; }
        sleep 0.1
    done
}

stop_service() {
    [[ -e /var/lib/pid ]] || return 0
    local pid
    pid=$(< /var/lib/pid)
    kill "$pid"
    while kill -0 "$pid" 2> /dev/null; do sleep 0.1; done
    rm /var/lib/pid
}

export -f enter sudo exec_as_etcd systemctl start_service stop_service
install -d -m 777 "$HOSTS/shared/backups"
for host in m1 m2 m3; do make_host $host; done
