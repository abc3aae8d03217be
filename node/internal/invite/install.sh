# Installs tandem and joins a cluster. The line that evaluates this has checked its digest, and set $u.
fail() { printf 'tandem: %s\n' "$1" >&2; exit 1; }
get() {
  if command -v curl >/dev/null; then
    curl -fsSg --noproxy '*' --connect-timeout 20 -y 60 "$1"
  else
    http_proxy= wget -T 60 -t 1 -qO- "$1"
  fi
}
machine=$(uname -s)/$(uname -m)
case $machine in
  Linux/x86_64) platform=linux/amd64 release=linux-x86-64-v3 ;;
  Linux/aarch64 | Linux/arm64) platform=linux/arm64 release=linux-arm64 ;;
  Darwin/arm64) platform=darwin/arm64 release=darwin-arm64 ;;
  Darwin/x86_64) platform=darwin/amd64 release= ;;
  *) platform=$machine release= ;;
esac
# macOS's sudo keeps HOME, and its service runs as the user.
[ "$(uname -s)" != Darwin ] || [ "$(id -u)" != 0 ] || fail "on macOS, run this line without sudo"
dir=$HOME/.local/bin
[ "$(id -u)" != 0 ] || dir=/usr/local/bin
mkdir -p "$dir" && new=$(mktemp "$dir/.tandem.XXXXXX") || fail "cannot write to $dir"
trap 'rm -f "$new"' EXIT
trap 'exit 130' HUP INT TERM

# The first build that runs on this CPU and system is used.
found= why="the node offers no program for $platform"
for offer in @PROGRAMS@; do
  IFS=: read -r offered build size digest <<EOF
$offer
EOF
  [ "$offered" = "$platform" ] || continue
  if [ "$build" = running ]; then
    echo "downloading the tandem that the other machine runs"
  else
    echo "downloading tandem for $build"
  fi
  get "$u/$build" | head -c $((size + 1)) >"$new"
  case $({ sha256sum || shasum -a 256; } <"$new" 2>/dev/null) in
    "$digest"*) ;;
    *) fail "the downloaded program does not match its digest, and was not run: it was changed or cut short; create a new invitation" ;;
  esac
  chmod 700 "$new"
  said=$("$new" version 2>&1) && found=yes && break
  why="the program on offer does not run here: $said"
  [ "$build" != linux-x86-64-v3 ] || release=linux-x86-64-v2
done
if [ -z "$found" ]; then
  printf 'tandem: %s\n' "$why" >&2
  [ -z "$release" ] || echo "tandem: put tandem-@VERSION@-$release.tar.gz in the folder releases of the node's data directory, and create a new invitation" >&2
  fail "with a tandem built on this machine, this invitation still works: tandem join @ADDRESS@ TOKEN"
fi

service= upgrades=
for flag; do
  shift
  case $flag in
    --service) service=yes ;;
    --allow-upgrade) upgrades=$flag ;;
    *) set -- "$@" "$flag" ;;
  esac
done
"$new" join '@ADDRESS@' --install-to "$dir/tandem" $upgrades "$@" || exit
rm -f "$new"
unset TANDEM_INVITATION
# The secret is in this account's data directory, also under sudo.
[ -z "$service" ] || SUDO_USER= exec "$dir/tandem" service install --take-over --join '@ADDRESS@' "$@"
exec "$dir/tandem" --join '@ADDRESS@' "$@"
