# shellcheck shell=bash disable=SC2154
# S3Proxy: S3 over a directory. It ignores conditions on writes, and refuses headers that it does not know.

install_server() { install_once "s3proxy-$S3PROXY_VERSION" fetch_s3proxy; }

fetch_s3proxy() {
  cat >"$data/pom.xml" <<POM
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>kuik</groupId><artifactId>object-store</artifactId><version>1</version>
  <dependencies>
    <dependency><groupId>org.gaul</groupId><artifactId>s3proxy</artifactId><version>$S3PROXY_VERSION</version></dependency>
  </dependencies>
</project>
POM
  step mvn --batch-mode --quiet --file "$data/pom.xml" dependency:copy-dependencies -DoutputDirectory="$1"
}

start_server() {
  export_s3
  mkdir "$data/buckets"
  cat >"$data/s3proxy.conf" <<CONF
s3proxy.endpoint=http://127.0.0.1:$port
s3proxy.authorization=aws-v2-or-v4
s3proxy.identity=$AWS_ACCESS_KEY_ID
s3proxy.credential=$AWS_SECRET_ACCESS_KEY
jclouds.provider=filesystem-nio2
jclouds.filesystem.basedir=$data/buckets
jclouds.identity=unused
jclouds.credential=unused
CONF
  # A killed JVM would leave its file of performance data behind.
  daemon java -XX:-UsePerfData -cp "$installed/*" org.gaul.s3proxy.Main --properties "$data/s3proxy.conf"
  await create_s3_bucket
}
