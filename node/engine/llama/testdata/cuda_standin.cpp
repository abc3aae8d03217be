// A stand-in for ggml's CUDA backend and for NVML. It computes nothing, and follows
// ggml-cuda.cu in what the engine can observe:
//   - device properties report no memory; asking for it creates a context,
//   - an integrated device has the type GPU,
//   - graphs and asynchronous copies take effect only when the stream is synchronized,
//   - a synchronous copy, or one from or to pageable memory, waits for the device,
//   - matrix products of 32 tokens or more run on the device even with host weights,
//   - flash attention exists only for some head sizes.
// The description of a device holds its counters as JSON.

#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <functional>
#include <map>
#include <mutex>
#include <set>
#include <vector>

#include "ggml-backend-impl.h"
#include "ggml-impl.h"

namespace {

struct card {
    const char * name;
    size_t total;
    bool integrated, nvml;
    size_t used;
    int context, pending, waits, copies, attention;
    ggml_backend_device device;
    ggml_backend_buffer_type memory;
    char description[128];
};

card cards[] = {
    {"CUDA0", size_t(24) << 30, false, true},
    {"CUDA1", size_t(8) << 30, false, false}, // like ROCm, or a container without NVML
    {"CUDA2", size_t(64) << 30, true, false},
    {"CUDA3", size_t(1) << 30, false, false, size_t(2) << 30}, // over budget, as Vulkan and Metal can be
};

using stream = std::vector<std::function<void()>>;

ggml_backend_buffer_type pinned_type;
std::map<const char *, size_t> pinned;
std::mutex pinned_mutex; // cards may be used from different threads

card & of(ggml_backend_dev_t d) { return *static_cast<card *>(d->context); }
card & of(ggml_backend_buffer_t b) { return of(b->buft->device); }
char * at(const ggml_tensor * t, size_t offset) { return static_cast<char *>(t->data) + offset; }

void copy_and_wait(card & c, void * dst, const void * src, size_t n) {
    c.waits++;
    c.copies++;
    std::memcpy(dst, src, n);
}

ggml_backend_buffer_t allocate(ggml_backend_buffer_type_t type, size_t size) {
    auto * b = new ggml_backend_buffer{{}, type, std::calloc(size, 1), size};
    std::lock_guard lock(pinned_mutex);
    if (type == &pinned_type) {
        pinned[static_cast<char *>(b->context)] = size;
    } else {
        of(b).used += size;
    }
    b->iface.free_buffer = [](auto b) {
        std::lock_guard lock(pinned_mutex);
        if (!pinned.erase(static_cast<char *>(b->context))) {
            of(b).used -= b->size;
        }
        std::free(b->context);
    };
    b->iface.get_base = [](auto b) { return b->context; };
    b->iface.clear = [](auto b, uint8_t v) { std::memset(b->context, v, b->size); };
    b->iface.set_tensor = [](auto b, auto t, auto data, size_t offset, size_t n) { copy_and_wait(of(b), at(t, offset), data, n); };
    b->iface.get_tensor = [](auto b, auto t, auto data, size_t offset, size_t n) { copy_and_wait(of(b), data, at(t, offset), n); };
    return b;
}

void enqueue(ggml_backend_t b, std::function<void()> f) {
    of(b->device).pending++;
    static_cast<stream *>(b->context)->push_back(f);
}

void synchronize(ggml_backend_t b) {
    auto & s = *static_cast<stream *>(b->context);
    of(b->device).waits += !s.empty();
    of(b->device).pending -= s.size();
    for (auto & f : s) {
        f();
    }
    s.clear();
}

void copy_async(ggml_backend_t b, const ggml_tensor * t, const void * host, void * dst, const void * src, size_t n) {
    if ((t->view_src ? t->view_src : t)->buffer->buft != &of(b->device).memory) {
        std::abort();
    }
    of(b->device).copies++;
    enqueue(b, [=] { std::memcpy(dst, src, n); });
    std::lock_guard lock(pinned_mutex);
    for (auto [base, size] : pinned) {
        if (host >= base && static_cast<const char *>(host) + n <= base + size) {
            return;
        }
    }
    synchronize(b);
}

ggml_backend_t open_stream(ggml_backend_dev_t d, const char *) {
    static ggml_guid guid{1};
    of(d).context = 1;
    auto * b = new ggml_backend{&guid, {}, d, new stream};
    b->iface.get_name = [](auto b) { return of(b->device).name; };
    b->iface.free = [](auto b) {
        delete static_cast<stream *>(b->context);
        delete b;
    };
    b->iface.synchronize = synchronize;
    b->iface.set_tensor_async = [](auto b, auto t, auto data, size_t offset, size_t n) { copy_async(b, t, data, at(t, offset), data, n); };
    b->iface.get_tensor_async = [](auto b, auto t, auto data, size_t offset, size_t n) { copy_async(b, t, data, data, at(t, offset), n); };
    b->iface.graph_compute = [](auto b, ggml_cgraph * graph, int) {
        int n = 0;
        for (int i = 0; i < graph->n_nodes; i++) {
            const ggml_tensor * op = graph->nodes[i];
            n += op->op == GGML_OP_FLASH_ATTN_EXT || (op->op == GGML_OP_SOFT_MAX && op->src[1]);
        }
        enqueue(b, [=] { of(b->device).attention += n; });
        return GGML_STATUS_SUCCESS;
    };
    return b;
}

const char * describe(ggml_backend_dev_t d) {
    card & c = of(d);
    std::snprintf(c.description, sizeof c.description, R"({"Context":%d,"Pending":%d,"Waits":%d,"Copies":%d,"Attention":%d})", c.context, c.pending, c.waits, c.copies, c.attention);
    return c.description;
}

void install(card & c, ggml_backend_reg_t reg) {
    c.device = {{}, reg, &c};
    c.memory = {{}, &c.device};
    c.memory.iface.get_name = [](auto type) { return of(type->device).name; };
    c.memory.iface.alloc_buffer = allocate;
    c.memory.iface.get_alignment = [](auto) { return alignof(max_align_t); };
    auto & i = c.device.iface;
    i.get_name = [](auto d) { return of(d).name; };
    i.get_description = describe;
    i.get_type = [](auto) { return GGML_BACKEND_DEVICE_TYPE_GPU; };
    i.get_memory = [](auto d, size_t * free, size_t * total) {
        of(d).context = 1;
        *total = of(d).total;
        *free = *total - of(d).used;
    };
    i.get_props = [](auto d, ggml_backend_dev_props * p) {
        p->name = p->id = p->device_id = of(d).name;
        p->description = describe(d);
        p->type = GGML_BACKEND_DEVICE_TYPE_GPU;
        p->integrated = of(d).integrated;
        p->library = "CUDA";
        p->caps.async = p->caps.host_buffer = true;
    };
    i.init_backend = open_stream;
    i.get_buffer_type = [](auto d) { return &of(d).memory; };
    i.get_host_buffer_type = [](auto) { return &pinned_type; };
    i.supports_buft = [](auto d, auto type) { return type == &of(d).memory; };
    i.offload_op = [](auto, auto op) { return op->op == GGML_OP_MUL_MAT && op->ne[1] >= 32; };
    i.supports_op = [](auto, const ggml_tensor * op) {
        static const std::set<int64_t> heads{40, 64, 72, 80, 96, 112, 128, 256};
        if (op->op == GGML_OP_ARGSORT) {
            return false; // unlike CUDA: experts on the CPU need valid indices
        }
        return op->op != GGML_OP_FLASH_ATTN_EXT || heads.count(op->src[1]->ne[0]) > 0;
    };
}

} // namespace

extern "C" {

ggml_backend_reg_t ggml_backend_init() {
    static ggml_backend_reg reg{GGML_BACKEND_API_VERSION};
    reg.iface.get_name = [](auto) { return "CUDA"; };
    reg.iface.get_device_count = [](auto) { return std::size(cards); };
    reg.iface.get_device = [](auto, size_t i) { return &cards[i].device; };
    for (card & c : cards) {
        install(c, &reg);
    }
    pinned_type = cards[0].memory;
    pinned_type.iface.get_name = [](auto) { return "CUDA_Host"; };
    pinned_type.iface.is_host = [](auto) { return true; };
    return &reg;
}

int nvmlInit_v2() { return 0; }
int nvmlShutdown() { return 0; }
int nvmlDeviceGetName(card *, char *, unsigned) { return 3; } // not supported

int nvmlDeviceGetHandleByUUID(const char * uuid, card ** out) {
    for (card & c : cards) {
        if (c.nvml && std::strcmp(uuid, c.name) == 0) {
            *out = &c;
            return 0;
        }
    }
    return 6; // not found
}

int nvmlDeviceGetMemoryInfo(card * c, unsigned long long out[3]) {
    out[0] = c->total;
    out[1] = c->total - c->used;
    out[2] = c->used;
    return 0;
}
}
