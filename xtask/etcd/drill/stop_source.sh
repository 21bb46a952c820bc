#!/bin/sh
# The operator's step of a switch: kills each member, and starts a gateway at its address.
#
# Usage: stop_source.sh ETCD STANDBY_ADDRESSES PID_FILE LOG_FILE PID=ADDRESS...
set -eu

etcd=$1
standby=$2
pid_file=$3
log_file=$4
shift 4

for member in "$@"; do
    kill -KILL "${member%=*}"
done

for member in "$@"; do
    # The address is in use until the process has exited.
    while kill -0 "${member%=*}" 2>/dev/null; do
        sleep 0.01
    done

    "$etcd" gateway start --listen-addr "${member#*=}" --endpoints "$standby" --retry-delay 1s \
        >>"$log_file" 2>&1 &
    echo $! >>"$pid_file"
done
