#!/bin/sh
# Creates the certificates in this directory, whose algorithms rcgen does not offer. The tests need
# no private keys. Needs faketime, and an OpenSSL before 3.2, which still creates X.509 version 1.
set -eu
cd "$(dirname "$0")"
keys=$(mktemp -d)
trap 'rm -r "$keys"' EXIT

# ca NAME BITS
ca() {
    faketime 2020-01-01 openssl req -x509 -newkey "rsa:$2" -noenc -subj "/CN=$1" -days 36500 \
        -keyout "$keys/$1" -out "$1.crt"
}

# leaf NAME BITS DIGEST CA
leaf() {
    openssl req -new -newkey "rsa:$2" -noenc -subj "/CN=$1" -keyout "$keys/$1" |
        faketime 2020-01-01 openssl x509 -req "-$3" -CA "$4.crt" -CAkey "$keys/$4" -days 36500 \
            -out "$1.crt"
}

ca strong-ca 2048
ca weak-ca 1024
leaf plain 2048 sha256 strong-ca
leaf sha1 2048 sha1 strong-ca
leaf rsa1024 1024 sha256 strong-ca
leaf of-weak-ca 2048 sha256 weak-ca
