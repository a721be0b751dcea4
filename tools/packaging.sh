# shellcheck shell=bash disable=SC2034
# What the scripts for packages and for the site share. The same programs and commit give the same files.

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
version=$(awk -F'"' '/^version = / { print $2; exit }' "$root/Cargo.toml")
# All files get the time of the last commit, or of Cargo.toml outside a clone.
: "${SOURCE_DATE_EPOCH:=$(git -C "$root" log -1 --format=%ct 2>/dev/null || stat -c %Y "$root/Cargo.toml")}"
export SOURCE_DATE_EPOCH LC_ALL=C
umask 022
gzip_level=9
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

say() { printf '==> %s\n' "$*" >&2; }
die() { printf '%s: %s\n' "${0##*/}" "$*" >&2; exit 1; }

# archive DIRECTORY TAR-ARGUMENT...: prints a tar archive that says nothing about this machine
archive() {
  tar --create --format=gnu --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner \
    --mode=u+w,go=rX --directory "$@"
}

compress() { gzip --no-name "-$gzip_level"; }

# fill TEMPLATE VARIABLE...: prints a file of packaging/, with the values of these variables in place of their names
fill() {
  local text name
  text=$(<"$root/packaging/$1")
  for name in "${@:2}"; do text=${text//"\$$name"/"${!name}"}; done
  printf '%s\n' "$text"
}

# copy_manual DIRECTORY: copies the manual and the files that it links to, under their paths in the repository
copy_manual() {
  mkdir -p "$1"
  local values=("$root"/charts/kube-image-keeper/values-*.yaml)
  archive "$root" docs {README,SECURITY,CHANGELOG,CONTRIBUTING}.md LICENSE charts/kube-image-keeper/README.md "${values[@]#"$root"/}" |
    tar --extract --no-same-owner --directory "$1"
}
