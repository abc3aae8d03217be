# Sourced by the scripts that build for other machines, so that they share compiled packages.

# use_target TARGET exports the compilers and flags of a target of release.sh, and sets TARGET_NAME.
use_target() {
  local march=$1 extra= package=g++
  export GOOS=linux GOARCH=amd64 CC=gcc CXX=g++ CGO_ENABLED=1 GOFLAGS='-buildvcs=false -trimpath'
  case $1 in
    darwin-arm64)
      [ "$(uname -s)" = Darwin ] || { echo "$1: build it on a Mac, which has the SDK for Metal" >&2; return 1; }
      TARGET_NAME=$1 GOOS=darwin GOARCH=arm64 CC=clang CXX=clang++
      export CGO_LDFLAGS=-mmacosx-version-min=14.0 # the default is the version of this Mac
      CGO_CFLAGS="$(make -s --no-print-directory cgo-flags MACHINE=arm64 ARCH=native) $CGO_LDFLAGS"
      export CGO_CFLAGS CGO_CXXFLAGS=$CGO_CFLAGS
      return
      ;;
    arm64)
      march=armv8.2-a+dotprod+fp16 GOARCH=arm64
      [ "$(uname -m)" = aarch64 ] || CC=aarch64-linux-gnu-gcc CXX=aarch64-linux-gnu-g++ package=g++-aarch64-linux-gnu
      ;;
    windows)
      march=x86-64-v3 GOOS=windows package=g++-mingw-w64-x86-64-posix
      CC=x86_64-w64-mingw32-gcc-posix CXX=x86_64-w64-mingw32-g++-posix
      # GCC spills AVX registers with aligned moves, but cannot align the stack on Windows (GCC bug 54412).
      extra=' -Wa,-muse-unaligned-vector-move'
      ;;
  esac
  TARGET_NAME=$GOOS-${1/windows/$march}
  command -v $CXX >/dev/null || { echo "$1: $CXX is not installed (Debian: $package)" >&2; return 1; }
  export CGO_CFLAGS="-O3 -march=$march -U__AMX_INT8__ -Wno-stringop-overflow$extra"
  export CGO_CXXFLAGS=$CGO_CFLAGS
}
