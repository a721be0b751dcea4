# shellcheck shell=bash disable=SC2154
# VersityGW: S3 over a directory. The file system must support extended attributes.

install_server() { install_once "versitygw-$VERSITYGW_VERSION" build_versitygw; }

build_versitygw() {
  GOBIN=$1 CGO_ENABLED=0 step go install -trimpath "github.com/versity/versitygw/cmd/versitygw@$VERSITYGW_VERSION"
}

start_server() {
  export_s3
  mkdir "$data/buckets"
  ROOT_ACCESS_KEY=$AWS_ACCESS_KEY_ID ROOT_SECRET_KEY=$AWS_SECRET_ACCESS_KEY \
    daemon "$installed/versitygw" --port "127.0.0.1:$port" posix "$data/buckets"
  await create_s3_bucket
}
