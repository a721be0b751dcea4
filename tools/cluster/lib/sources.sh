# shellcheck shell=bash disable=SC2154 # settings.sh has the variables
# The source registries of the pods' images, with plain HTTP on port 80, and the DNS server for them and for the
# cluster's Services. `private` requires the user `puller`. Its password occurs nowhere else, so that tests can search
# logs for it.

private_password=canary-b81f5d0c7e

start_sources() {
  if ! is_alive "$state/sources/init.pid"; then
    make_host sources plain
    plug_in sources "$dns_address" "${registry_address[@]}"
  fi
  local name
  # A registry that was stopped with `source stop` stays stopped when the rest is started again.
  for name in "${!registry_address[@]}"; do [ -e "$state/sources/$name.stopped" ] || start_source "$name"; done
}

start_source() {
  local host=$state/sources auth=
  rm -f "$host/$1.stopped"
  stop sources "$1-throttled"
  # The bcrypt hash of the password, as from crypt(3).
  printf 'puller:%s\n' '$2a$05$br8ga4G4x0OjvJPW.zsuuuhtdA.ym.9HmxTDWwa5ZEUHAcN76w8Ae' >"$host/htpasswd"
  [ "$1" != private ] || auth="auth: {htpasswd: {realm: private, path: $host/htpasswd}}"
  cat >"$host/$1.yml" <<YAML
version: 0.1
log: {level: info, accesslog: {disabled: false}}
storage: {filesystem: {rootdirectory: $host/$1}, delete: {enabled: true}}
http:
  addr: "$(in_url "${registry_address[$1]}"):80"
  # Reports a rate limit as Docker Hub does, but never enforces it.
  headers: {RateLimit-Limit: ["5000;w=21600"], RateLimit-Remaining: ["4000;w=21600"]}
$auth
YAML
  start sources "$1" docker-registry serve "$host/$1.yml"
  wait_for 10 "registry $1" answers "${registry_address[$1]}" 80
}

# serve_tls login|open|off: a second server for the images of `system`, as a registry to which a release is published
serve_tls() {
  local host=$state/sources address=${registry_address[system]} auth=
  stop sources system-tls
  [ "$1" != off ] || return 0
  [ "$1" = open ] || auth="auth: {htpasswd: {realm: system, path: $host/htpasswd}}"
  certify system /CN=system "DNS:system.$domain"
  cat >"$host/system-tls.yml" <<YAML
version: 0.1
storage: {filesystem: {rootdirectory: $host/system}}
http: {addr: "$(in_url "$address"):443", tls: {certificate: $pki/system.crt, key: $pki/system.key}}
$auth
YAML
  start sources system-tls docker-registry serve "$host/system-tls.yml"
  wait_for 10 "registry system with TLS" answers "$address" 443
}

# answers ADDRESS PORT: succeeds if something listens there
answers() { enter sources bash -c "exec 3<>/dev/tcp/$1/$2"; }

stop_source() {
  touch "$state/sources/$1.stopped"
  stop sources "$1"
  stop sources "$1-throttled"
}

# docker-registry cannot limit the rate, so socat takes its place.
throttle_source() {
  local script=$state/sources/throttled.sh address=${registry_address[$1]}
  stop_source "$1"
  cat >"$script" <<'SCRIPT'
sed -n '/^\r$/q'
printf 'HTTP/1.1 429 Too Many Requests\r\nRetry-After: 10\r\nContent-Length: 0\r\nConnection: close\r\n\r\n'
SCRIPT
  start sources "$1-throttled" \
    socat "TCP$ip_version-LISTEN:80,bind=$(in_url "$address"),reuseaddr,fork" "EXEC:sh $script"
  wait_for 10 "registry $1" answers "$address" 80
}

# each_source stop|start|throttle [NAME]
each_source() {
  local name
  for name in ${2:-source private}; do "$1_source" "$name"; done
}

# The DNS server reads Services from the API server, so it starts after it. It keeps its data while the API server is down.
start_dns() {
  local host=$state/sources name
  for name in "${!registry_address[@]}"; do echo "${registry_address[$name]} $name.$domain"; done >"$host/hosts"
  printf 'nameserver %s\n' "$dns_address" >"$host/resolv.conf"
  cat >"$host/Corefile" <<COREFILE
cluster.local:53 in-addr.arpa:53 {
  bind $dns_address
  kubernetes cluster.local in-addr.arpa {
    kubeconfig $kubeconfig
    pods insecure
    ttl 5
  }
  cache 5
}
$domain:53 {
  bind $dns_address
  hosts $host/hosts {
    ttl 5
  }
}
.:53 {
  bind $dns_address
  template ANY ANY . {
    rcode NXDOMAIN
  }
}
COREFILE
  start sources dns "$coredns/coredns" -conf "$host/Corefile"
}

# The start of a command that resolves names with the cluster's DNS server.
# shellcheck disable=SC2016
with_names=(unshare -m sh -c 'mount --bind "$0" /etc/resolv.conf && exec "$@"' "$state/sources/resolv.conf")

# push_layout LAYOUT IMAGE
push_layout() {
  local credentials=()
  case $2 in private.*) credentials=(--dest-creds "puller:$private_password") ;; esac
  local name=${2%%.*}
  [ -n "${registry_address[$name]:-}" ] || die "$2: unknown registry; use source.$domain, private.$domain or system.$domain"
  # Uses the registry's name, because skopeo does not accept IPv6 addresses.
  in_network "${with_names[@]}" \
    skopeo copy --quiet --dest-tls-verify=false "${credentials[@]}" "oci:$1" "docker://$2"
}

# Prints the method and the path of each request.
list_requests() { sed -n 's|.* "\([A-Z]* /v2/[^ ]*\) HTTP/.*|\1|p' "$state/sources/log/source.log"; }

# add_registry IMAGE DIRECTORY: makes an empty image a registry on port 5000, like the image registry:2
add_registry() {
  local program
  program=$(command -v docker-registry)
  mkdir "$2"
  # shellcheck disable=SC2046
  cp --parents --dereference "$program" $(ldd "$program" | grep -o '/[^ ]*') "$2"
  echo '{version: 0.1, storage: {filesystem: {rootdirectory: /images}}, http: {addr: ":5000"}}' >"$2/config.yml"
  umoci insert --image "$1" "$2" / >/dev/null
  umoci config --image "$1" --config.entrypoint "$program" --config.cmd serve --config.cmd /config.yml
}

# publish IMAGE MEGABYTES probe|pause|registry|none: pushes an image with that program and a layer of random bytes
publish() {
  local work
  work=$(mktemp -d)
  # shellcheck disable=SC2064
  trap "rm -rf $work" EXIT
  case $3 in
    none | registry)
      umoci init --layout "$work/image"
      umoci new --image "$work/image:1"
      ;;
    *) cp -r "$images/$3" "$work/image" ;;
  esac
  [ "$3" != registry ] || add_registry "$work/image:1" "$work/root"
  head -c "$2M" /dev/urandom >"$work/content"
  umoci insert --image "$work/image:1" "$work/content" /content >/dev/null
  push_layout "$work/image:1" "$1"
}
