# shellcheck shell=bash disable=SC2154
# The dialect of Google Cloud Storage, whose XML API is S3's with other headers: SeaweedFS without identities, behind an
# nginx that removes the bearer token. So any key is accepted, and Google's own behaviour is not tested.

install_server() {
  [ -x "$KUIK_WEED" ] || die "SeaweedFS is missing: run tools/setup system, or set KUIK_WEED"
  install_once "nginx-$NGINX_VERSION" unpack_nginx
}

unpack_nginx() { unpack_packages "$1" "nginx=$NGINX_VERSION*"; }

start_server() {
  # The client signs its own token with this key, and asks no server for one.
  local key s3_port=$((port + 1))
  key=$(openssl genpkey -quiet -algorithm RSA -pkeyopt rsa_keygen_bits:2048)
  GOOGLE_SERVICE_ACCOUNT_KEY=$(printf \
    '{"type":"service_account","client_email":"kuik@example.test","private_key_id":"1","private_key":"%s\\n"}' "${key//$'\n'/\\n}")
  export GOOGLE_SERVICE_ACCOUNT_KEY KUIK_E2E_STORE="gs://$bucket?endpoint=http://127.0.0.1:$port"
  start_weed "$s3_port"
  start_nginx "$s3_port"
  await request -X PUT "http://127.0.0.1:$port/$bucket"
}

# start_weed PORT: S3 is at PORT, the other services follow it.
start_weed() {
  local next=$1 service ports=()
  for service in s3 filer master volume; do
    ports+=("-$service.port=$next" "-$service.port.grpc=$((next + 1))")
    # SeaweedFS has no option for the place of these sockets.
    temporary+=("/tmp/seaweedfs-$service-grpc-$((next + 1)).sock")
    next=$((next + 2))
  done
  mkdir "$data/weed"
  # 'weed mini' starts faster, but its admin server listens on all addresses.
  # With the IAM API on, anonymous requests are refused even if there are no identities.
  WEED_MASTER_VOLUME_GROWTH_COPY_1=1 daemon env --chdir="$data/weed" "$KUIK_WEED" server -dir=. -filer -s3 \
    -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.peers=none -master.volumeSizeLimitMB=1024 -volume.max=32 \
    -s3.iam=false -s3.port.iceberg=0 -s3.localSocket=s3.sock -filer.localSocket=filer.sock "${ports[@]}"
}

# start_nginx PORT: passes requests on to PORT.
start_nginx() {
  cat >"$data/nginx.conf" <<CONF
daemon off;
master_process off;
pid nginx.pid;
events {}
http {
  access_log off;
  $(printf '%s_temp_path nginx; ' client_body proxy fastcgi scgi uwsgi)
  server {
    listen 127.0.0.1:$port;
    client_max_body_size 0;
    location / {
      proxy_pass http://127.0.0.1:$1;
      proxy_http_version 1.1;
      proxy_buffering off;
      proxy_request_buffering off;
      proxy_set_header Authorization "";
    }
  }
}
CONF
  daemon "$installed/usr/sbin/nginx" -p "$data" -c nginx.conf -e stderr
}
