#!/bin/bash -e
umask 077
sign() { # NAME ISSUER KEY EXTENSIONS
  openssl req -new -nodes -newkey "$3" -keyout "$1.key" -subj "/O=Example/CN=$1" |
    openssl x509 -req -days 90 -CA "$2.crt" -CAkey "$2.key" -out "$1.crt" -extfile <(printf %b "$4")
  cat root.crt "$1.crt" cluster.crt "$1.key" >"$1.pem"
}
openssl req -x509 -nodes -newkey ed25519 -keyout root.key -out root.crt -subj /CN=root
sign cluster root rsa:2048 'basicConstraints=critical,CA:true'
sign mon.1 cluster ed25519 'extendedKeyUsage=clientAuth,serverAuth\nsubjectAltName=DNS:pando.internal'
sign admin.inside cluster rsa:2048 'extendedKeyUsage=clientAuth'
sign admin.outside root ed25519 'extendedKeyUsage=clientAuth'
