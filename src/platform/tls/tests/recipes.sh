# shellcheck shell=bash
# The steps of the recipes in certificates.txt. A recipe starts with a CA (ca.crt, ca.key) and a key (tls.key).
set -e
export SAN=subjectAltName=DNS:localhost CA=basicConstraints=critical,CA:TRUE LEAF=basicConstraints=critical,CA:FALSE

# NAME CURVE
ec() { openssl genpkey -algorithm EC -pkeyopt "ec_paramgen_curve:$2" -out "$1.key"; }
# NAME [OPTIONS] BITS
rsa() { openssl genrsa -traditional -out "$1.key" "${@:2}"; }
# NAME [OPTIONS]: a self-signed certificate
own() { openssl req -x509 -key "$1.key" -subj "/CN=$1" -out "$1.crt" "${@:2}"; }
request() { openssl req -new -key "$1.key" -subj "/CN=${CN:-$1}" -out "$1.csr"; }

# NAME ISSUER "EXTENSIONS" [OPTIONS]
sign() {
  request "$1"
  tr ' ' '\n' <<<"$3" >extensions
  openssl x509 -req -in "$1.csr" -CA "$2.crt" -CAkey "$2.key" -out "$1.crt" ${3:+-extfile extensions} "${@:4}"
}

# ["EXTENSIONS" [OPTIONS]]
leaf() { sign tls ca "$SAN $1" "${@:2}"; }

# "EXTENSIONS": a leaf below an intermediate CA with these
below() {
  ec mid P-256
  sign mid ca "$1"
  sign tls mid "$SAN"
  cp tls.crt leaf.crt
  cat mid.crt >>tls.crt
}

# NAME YEAR "EXTENSIONS": the CA signs it for that year
dated() {
  request "$1"
  touch index
  local settings="default_ca=ca database=index serial=serial policy=names"
  tr ' ' '\n' <<<"[ca] $settings [names] commonName=supplied [more] $3" >ca.cnf
  openssl ca -batch -notext -config ca.cnf -extensions more -cert ca.crt -keyfile ca.key -md sha256 -rand_serial \
    -outdir . -startdate "${2}0101000000Z" -enddate "${2}1231000000Z" -in "$1.csr" -out dated.crt
  mv dated.crt "$1.crt"
}

# FILE COMMAND [OPTIONS]
convert() {
  openssl "$2" -in "$1" -out converted "${@:3}"
  mv converted "$1"
}

# Only the certificate itself is trusted.
pin() { cp tls.crt ca.crt; }

# The trusted CA has the issuer's name, but another key.
forge() {
  mv ca.crt issuer.crt
  ec ca P-256
  own ca
}
