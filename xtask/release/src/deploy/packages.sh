#!/bin/sh
# Installs the packages as the manual says, and uses them: packages.sh DEB ARCHIVE
# 'cargo xtask deploy packages' runs this in namespaces of its own, with an empty /run.
set -eu
[ "$PPID" = 1 ] && [ -n "${XTASK_ISOLATED:-}" ] || { echo "run 'cargo xtask deploy'" >&2; exit 2; }
cp "$1" /run/quorate.deb
cp "$2" /run/quorate.tar.gz
cd /
# From here on, every change to the system goes to memory.
for dir in etc usr var; do
    mkdir -p "/run/$dir/upper" "/run/$dir/work"
    mount -t overlay -o "lowerdir=/$dir,upperdir=/run/$dir/upper,workdir=/run/$dir/work" $dir /$dir
done
PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
# This machine may have an installation of its own.
dpkg --purge quorate 2>/dev/null
rm -rf /var/lib/kv-server /etc/kv-server.toml /etc/kv-backup.env
rm -f /usr/local/bin/kv-server /usr/local/bin/kv-cli /usr/local/bin/kv-backup

# Starts the command of a unit with its user, variables and directory, as systemd would.
start() {
    setting() { sed -n "s/^$2=//p" "$1"; }
    if command -v systemd-analyze >/dev/null; then
        systemd-analyze verify --man=no "$1"
    fi
    user=$(setting "$1" User)
    state=$(setting "$1" StateDirectory)
    [ -z "$state" ] || install -d -m 700 -o "$user" "/var/lib/$state"
    directory=$(setting "$1" WorkingDirectory)
    variables=$(sed '/^#/d' /dev/null $(setting "$1" EnvironmentFile))
    env -i -C "${directory:-/}" "PATH=$PATH" $(setting "$1" Environment) $variables \
        setpriv --reuid "$user" --regid "$user" --clear-groups $(setting "$1" ExecStart) &
    started=$!
}
stop() { kill $started && wait $started; }
cli() { env -i "PATH=$PATH" kv-cli --timeout 60s "$@"; }
expect() { [ "$1" = "$2" ] || { echo "expected '$2', but got '$1'" >&2; exit 1; }; }

# Archives the running node with the unit and the sample file under this prefix.
archive() {
    node=$started
    install -m 600 "$1/share/quorate/kv-backup.env" /etc/
    url=$(mktemp -d -p /var/opt)
    chown kv-backup "$url"
    echo "KV_BACKUP_URL=$url" >>/etc/kv-backup.env
    start "$1/lib/systemd/system/kv-backup.service"
    timeout 60 sh -c "until kv-backup restore $url -o $url.snap 2>/dev/null; do sleep 0.2; done"
    stop
    kv-server snapshot verify "$url.snap"
    started=$node
}

# Small images tell dpkg to leave out manual pages, and others would take long to index them.
dpkg --no-triggers --path-include='*' --install /run/quorate.deb
for name in kv-server kv-cli kv-backup; do
    gzip -t /usr/share/man/man1/$name.1.gz
    bash -c ". /usr/share/bash-completion/completions/$name && complete -p $name"
done
start /usr/lib/systemd/system/kv-server.service
cli put colour green
archive /usr
stop
test -f /var/lib/kv-server/meta

# An upgrade keeps the configuration, whose data directory counts more than that of the unit.
install -d -o kv-server /var/opt/elsewhere
echo 'data-dir = "/var/opt/elsewhere"' >>/etc/kv-server.toml
# It restarts only a running archiver. A script stands in for systemd, and records the requests.
mkdir -p /run/systemd/system /run/mock
printf '#!/bin/sh\necho "$*" >>/run/mock/calls\n' >/run/mock/systemctl
chmod +x /run/mock/systemctl
PATH=/run/mock:$PATH dpkg --no-triggers --install /run/quorate.deb
rmdir /run/systemd/system
expect "$(grep -vx daemon-reload /run/mock/calls)" "try-restart kv-backup.service"
start /usr/lib/systemd/system/kv-server.service
cli put colour red
stop
test -f /var/opt/elsewhere/meta
dpkg --no-triggers --purge quorate
test ! -e /usr/bin/kv-server
test ! -e /etc/kv-server.toml
echo "the Debian package is installed, serves, is backed up, is upgraded and is purged"

tar -xzf /run/quorate.tar.gz -C /usr/local --strip-components=1 --no-overwrite-dir
cp /usr/local/share/quorate/kv-server.toml /etc/
grep -q '^\.TH kv-server' /usr/local/share/man/man1/kv-server.1
start /usr/local/lib/systemd/system/kv-server.service
expect "$(cli get colour)" green
archive /usr/local
stop
echo "the archive is installed, and serves the data that the purge has left"
