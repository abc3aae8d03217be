#!/usr/bin/env bash
# Builds ggml's GPU backends as shared libraries, from the source in the Go module that
# the program's engine comes from: they must be of the same version.
#
#   backends.sh [--work DIR] [--out DIR] vulkan|cuda...
#
# The libraries go to --out
# (bin/backends, where bin/node looks), libggml-base.so with them. What is compiled
# stays in --work (build/backends), so that an interrupted build goes on.
# Tools that are missing are installed (Debian, as root) or named. CUDA needs its toolkit,
# and takes CUDA_ARCHITECTURES ("native" if unset).
set -euo pipefail
work=build/backends out=bin/backends
backends=()

while [ $# -gt 0 ]; do
  case $1 in
    --work) work=$2; shift 2 ;;
    --out) out=$2; shift 2 ;;
    vulkan | cuda) backends+=("$1"); shift ;;
    *) echo "$1: allowed: --work DIR, --out DIR, vulkan, cuda" >&2; exit 2 ;;
  esac
done
[ ${#backends[@]} -gt 0 ] || { echo "no backend is named; allowed: vulkan, cuda" >&2; exit 2; }
source_dir=$(go list -m -f '{{.Dir}}' github.com/ollama/ollama)/ml/backend/ggml/ggml

# Debian's CMake is too old, so it is not among the tools that are installed.
command -v cmake >/dev/null || { echo "cmake is not on the PATH: install CMake 4.4 or newer from https://cmake.org/download" >&2; exit 1; }
missing=()
need() { command -v "$1" >/dev/null || missing+=("$2"); }
need ninja ninja-build
need g++ g++
if [[ " ${backends[*]} " == *" vulkan "* ]]; then
  need glslc glslc
  [ -n "${VULKAN_SDK:-}" ] || [ -e /usr/include/vulkan/vulkan.hpp ] || missing+=(libvulkan-dev)
fi
if [[ " ${backends[*]} " == *" cuda "* ]] && ! command -v nvcc >/dev/null; then
  echo "nvcc is not on the PATH: install NVIDIA's CUDA toolkit" >&2
  exit 1
fi
if [ ${#missing[@]} -gt 0 ]; then
  if [ "$(id -u)" != 0 ] || ! command -v apt-get >/dev/null; then
    echo "missing, by the names of Debian's packages: ${missing[*]}" >&2
    exit 1
  fi
  echo "installing ${missing[*]}"
  apt-get update -qq
  DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${missing[@]}" >/dev/null
fi

stamp="$source_dir $(cksum <"$0")" # what is mended below may change
mkdir -p "$work"
work=$(realpath "$work")
if [ "$(cat "$work/source" 2>/dev/null)" != "$stamp" ]; then
  rm -rf "$work/ggml" "$work/build"
  cp -r "$source_dir" "$work/ggml"
  chmod -R u+w "$work/ggml"
  find "$work/ggml" -name '*.go' -delete # they would be packages of the module that this folder is in
  # The module leaves out the shaders with which ggml finds out what the compiler of
  # shaders can do, and without them takes it to be able to do everything.
  tests=$work/ggml/src/ggml-vulkan/vulkan-shaders/feature-tests
  mkdir -p "$tests"
  for t in coopmat:GL_KHR_cooperative_matrix coopmat2:GL_NV_cooperative_matrix2 integer_dot:GL_EXT_integer_dot_product bfloat16:GL_EXT_bfloat16; do
    printf '#version 460\n#extension %s : require\nvoid main() {}\n' "${t#*:}" >"$tests/${t%%:*}.comp"
  done
  # Settings of the validation layer, which is never loaded here: the headers of Debian 12
  # do not know them.
  sed -i -e '/std::vector<vk::LayerSettingEXT> settings/,/layer_setting_info(settings);/d' -e 's/, &layer_setting_info)/)/' "$work/ggml/src/ggml-vulkan/ggml-vulkan.cpp"
  # On devices that compute 8 or 16 numbers at once, some ARM GPUs and Mesa's software among
  # them, two or four subgroups are to share a small tile, but each takes the whole of it
  # and what is behind: parts of a product are rubbish, other ones each time
  # (github.com/ggml-org/llama.cpp/issues/28637). So each gets its part of the rows.
  sed -i '/^ *\/\/ chip specific tuning$/i\
        if (!device->coopmat_support) {\
            for (auto *t : { \&s_warptile, \&s_warptile_mmq, \&s_warptile_mmq_int, \&s_warptile_mmq_int_k, \&s_warptile_id, \&s_warptile_mmqid, \&s_warptile_mmqid_int, \&s_warptile_mmqid_int_k }) {\
                (*t)[4] = 32 * (*t)[10] / (*t)[0];\
            }\
        }' "$work/ggml/src/ggml-vulkan/ggml-vulkan.cpp"
  grep -q 's_warptile_mmqid_int_k }' "$work/ggml/src/ggml-vulkan/ggml-vulkan.cpp" || { echo "ggml has changed where its tiles are mended: look whether that is still needed" >&2; exit 1; }
  # ggml reuses descriptor sets, whose unused bindings may name destroyed buffers. Vulkan
  # allows that, but Mesa 22's software device touches them and corrupts the heap.
  sed -i '/device.updateDescriptorSets({ write_descriptor_set }, {});$/i\
    if (ctx->device->properties.deviceType == vk::PhysicalDeviceType::eCpu) {\
        std::vector<vk::DescriptorBufferInfo> live_bindings(MAX_PARAMETER_COUNT, *descriptor_buffer_infos.begin());\
        vk::WriteDescriptorSet all{ descriptor_set, 0, 0, MAX_PARAMETER_COUNT, vk::DescriptorType::eStorageBuffer, nullptr, live_bindings.data() };\
        ctx->device->device.updateDescriptorSets({ all }, {});\
    }' "$work/ggml/src/ggml-vulkan/ggml-vulkan.cpp"
  grep -q live_bindings "$work/ggml/src/ggml-vulkan/ggml-vulkan.cpp" || { echo "ggml has changed how it writes descriptor sets: check whether the patch is still needed" >&2; exit 1; }
  echo "$stamp" >"$work/source"
fi

# ggml's own CMakeLists.txt is not in the module; this has what it would set.
cat >"$work/CMakeLists.txt" <<CMAKE
cmake_minimum_required(VERSION 4.4)
project(tandem-backends C CXX)
include(GNUInstallDirs)
find_package(Threads REQUIRED)
set(CMAKE_BUILD_TYPE Release)
set(BUILD_SHARED_LIBS ON)
set(CMAKE_POSITION_INDEPENDENT_CODE ON)
set(CMAKE_CXX_STANDARD 17)
set(CMAKE_CXX_STANDARD_REQUIRED ON)
set(CMAKE_BUILD_RPATH_USE_ORIGIN ON)
set(CMAKE_BUILD_WITH_INSTALL_RPATH ON)
set(CMAKE_INSTALL_RPATH "\$ORIGIN")
set(CMAKE_LIBRARY_OUTPUT_DIRECTORY \${CMAKE_BINARY_DIR}/lib)
set(CMAKE_RUNTIME_OUTPUT_DIRECTORY \${CMAKE_BINARY_DIR}/lib)
set(GGML_BUILD ON)
set(GGML_SHARED ON)
set(GGML_BACKEND_DL ON)
set(GGML_BACKEND_SHARED ON)
set(GGML_CPU OFF)
set(GGML_SCHED_MAX_COPIES 4)
set(GGML_CUDA_PEER_MAX_BATCH_SIZE 128)
set(GGML_CUDA_GRAPHS ON)
set(GGML_CUDA_FA ON)
set(GGML_CUDA_COMPRESSION_MODE default)
set(GGML_VERSION_MAJOR 0)
set(GGML_VERSION "0.0.0")
add_compile_definitions(NDEBUG GGML_VERSION=0x0 GGML_COMMIT=0x0)
set(GGML_DIR "$work/ggml")
include_directories(\${GGML_DIR}/include \${GGML_DIR}/src)
add_subdirectory(\${GGML_DIR}/src \${CMAKE_BINARY_DIR}/ggml)
if(WITH_VULKAN)
  find_package(Vulkan REQUIRED)
  add_subdirectory(\${GGML_DIR}/src/ggml-vulkan \${CMAKE_BINARY_DIR}/ggml-vulkan)
endif()
if(WITH_CUDA)
  enable_language(CUDA)
  find_package(CUDAToolkit REQUIRED)
  add_subdirectory(\${GGML_DIR}/src/ggml-cuda \${CMAKE_BINARY_DIR}/ggml-cuda)
endif()
CMAKE

options=() targets=(ggml-base)
for b in "${backends[@]}"; do
  options+=("-DWITH_${b^^}=ON")
  targets+=("ggml-$b")
done
if [[ " ${backends[*]} " == *" cuda "* ]]; then
  options+=("-DCMAKE_CUDA_ARCHITECTURES=${CUDA_ARCHITECTURES:-native}")
fi
cmake -S "$work" -B "$work/build" -G Ninja "${options[@]}"
cmake --build "$work/build" --target "${targets[@]}" --parallel "${JOBS:-$(nproc)}"

mkdir -p "$out"
cp -L "$work"/build/lib/libggml-*.so "$out"
ls -l "$out"
