#!/usr/bin/env bash
# Builds librocksdb.a from the same sources and defines as librocksdb-sys, with hardware CRC, but
# as a few large translation units. This takes about a quarter of the CPU time, and only once per machine
# instead of once per profile. To link it, set ROCKSDB_LIB_DIR=OUT ROCKSDB_STATIC=1.
# Creates OUT only if the build succeeded.
#
# usage: tools/build-rocksdb.sh OUT [PREFIX]
#   PREFIX  the start of the names of cross tools, such as aarch64-linux-gnu-
set -euo pipefail
out=${1:?usage: build-rocksdb.sh OUT}
export prefix=${2:-}
units=8
# A compiler needs up to 1.5 GB, and a virtual machine for Docker has many cores but little memory.
jobs=$(awk -v cores="$(nproc)" '/^MemAvailable:/ { n = int($2 / 1500000); print (n < 1 ? 1 : n < cores ? n : cores) }' /proc/meminfo)
# RocksDB does not check for x86 instructions at run time, and many virtual CPUs have no more than this level.
case $("${prefix}g++" -dumpmachine) in
  x86_64-*) march=-march=x86-64-v2 ;;
  aarch64-*) march=-march=armv8-a+crc+aes+crypto ;;
  *) march= ;;
esac

cd "$(dirname "${BASH_SOURCE[0]}")/.."
metadata=$(cargo metadata --quiet --format-version 1 --locked --filter-platform host-tuple)
manifest_dir() {
  grep -o "\"manifest_path\":\"[^\"]*/$1-[^\"]*\"" <<<"$metadata" | head -1 | cut -d'"' -f4 | xargs dirname
}
sources=$(manifest_dir librocksdb-sys)
lz4=$(manifest_dir lz4-sys)/liblz4/lib

mkdir -p "$(dirname "$out")"
work=$(mktemp -d "$out.part.XXXXXX")
trap 'rm -rf "$work"' EXIT
cd "$sources"
grep '\.cc' rocksdb_lib_sources.txt | tr -d ' \\' | grep -v util/build_version.cc > "$work/list"
total=$(wc -l < "$work/list")
for i in $(seq 0 $((units - 1))); do
  awk -v n="$units" -v i="$i" -v total="$total" \
    'int((NR-1)*n/total)==i {print "#include \"" $0 "\""}' "$work/list" > "$work/unit$i.cc"
done
export flags="-std=c++20 -include cstdint -w -fPIC -O2 $march -ffunction-sections -fdata-sections
 -Irocksdb/include -Irocksdb -Irocksdb/third-party/gtest-1.8.1/fused-src -I. -I$lz4
 -DLZ4=1 -DNDEBUG=1 -DHAVE_ALIGNED_NEW -DHAVE_UINT128_EXTENSION -DOS_LINUX
 -DROCKSDB_PLATFORM_POSIX -DROCKSDB_LIB_IO_POSIX -DROCKSDB_SCHED_GETCPU_PRESENT
 -DROCKSDB_AUXV_GETAUXVAL_PRESENT -DROCKSDB_FALLOCATE_PRESENT -DROCKSDB_RANGESYNC_PRESENT"
export work

compile() {
  local object
  object=$work/$(basename "$1").o
  # shellcheck disable=SC2086
  "${prefix}g++" $flags -c "$1" -o "$object.part"
  mv "$object.part" "$object"
}
export -f compile
# A unit takes a minute, so this prints a line every ten seconds. It ends with its input, when the compilers have ended.
show_progress() {
  until read -r -t 10 _; [ $? = 1 ]; do
    printf 'RocksDB: %d of %d parts after %d s\n' "$(find "$work" -name '*.o' | wc -l)" $((units + 1)) $SECONDS >&2
  done
}
# shellcheck disable=SC2016
printf '%s\0' "$work"/unit*.cc "$sources/build_version.cc" |
  xargs -0 -P "$jobs" -n 1 bash -euc 'compile "$0"' | show_progress
# No static object is destroyed at exit. A process ends without waiting for threads that may hang on a disk, and a thread
# that closes its database meanwhile would abort with "pthread lock: Invalid argument". GCC has no option for this.
"${prefix}g++" -fPIC -c -x c++ -o "$work/keep.o" - <<<'extern "C" int kuik_keep_at_exit() { return 0; }'
"${prefix}ar" crs "$work/librocksdb.a" "$work"/*.o
"${prefix}objcopy" --redefine-sym __cxa_atexit=kuik_keep_at_exit "$work/librocksdb.a"
# The linker looks in this directory first, and so links libstdc++ statically. The shared library of a GCC that is newer
# than Debian's is neither in the image nor on the machines that install the packages.
cp "$("${prefix}g++" -print-file-name=libstdc++.a)" "$work/"
rm -f "$work"/*.o "$work"/*.cc "$work/list"
chmod 755 "$work"
rm -rf "$out"
mv "$work" "$out"
