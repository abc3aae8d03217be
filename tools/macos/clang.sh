#!/usr/bin/env bash
# The C and C++ compiler of `make test-macos`: Zig's clang and linker, for Apple silicon.
#
#   clang.sh ARGUMENT...    ZIG_DIR is the directory of Zig
#
# Zig has the headers of libc++ and most of macOS's C library, but no frameworks. So ggml's Metal
# and BLAS backends and one file of Prometheus are compiled as empty files, and ggml's CPU backend
# without Accelerate. build.py checks which symbols stay undefined.
set -euo pipefail
language=c linking=1 args=()
while [ $# -gt 0 ]; do
  case $1 in
    -framework | -Wl,-framework) shift ;;
    -Wl,-framework,* | -lresolv | -lobjc | -lc++ | -lstdc++) ;;
    -DGGML_USE_ACCELERATE | -DGGML_USE_METAL | -DGGML_USE_BLAS) ;;
    ggml-metal*.cpp | ggml-metal*.m | ggml-metal*.s | ggml-blas.cpp | process_collector_mem_cgo_darwin.c)
      args+=(-w -x assembler /dev/null)
      ;;
    *.cpp | *.cc) language=c++ args+=("$1") ;;
    -c | -E | -S | --version) linking= args+=("$1") ;;
    *) args+=("$1") ;;
  esac
  shift
done

if [ -n "$linking" ]; then
  for i in "${!args[@]}"; do [[ ${args[i]} != -mcpu=* ]] || unset 'args[i]'; done # Zig has other names
  exec "$ZIG_DIR/zig" cc -target aarch64-macos.13.0 "${args[@]}" -Wl,-undefined,dynamic_lookup
fi
includes=(-isystem "$ZIG_DIR/lib/include" -isystem "$ZIG_DIR/lib/libc/include/any-darwin-any")
if [ "$language" = c++ ]; then
  # Zig's libc++ has no __config_site; these are its settings for macOS.
  includes=(-isystem "$ZIG_DIR/lib/libcxx/include" -isystem "$ZIG_DIR/lib/libcxxabi/include" "${includes[@]}"
    -D_LIBCPP_ABI_VERSION=1 -D_LIBCPP_ABI_NAMESPACE=__1 -D_LIBCPP_HARDENING_MODE=_LIBCPP_HARDENING_MODE_NONE
    -D_LIBCPP_ASSERTION_SEMANTIC_DEFAULT=_LIBCPP_ASSERTION_SEMANTIC_IGNORE
    -D_LIBCPP_PSTL_BACKEND_SERIAL -D_LIBCPP_HAS_{THREADS,MONOTONIC_CLOCK,TERMINAL,UNICODE,FILESYSTEM,RANDOM_DEVICE,LOCALIZATION,WIDE_CHARACTERS})
fi
exec "$ZIG_DIR/zig" clang --target=arm64-apple-macos13 -nostdinc "${includes[@]}" "${args[@]}"
