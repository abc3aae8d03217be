// Passes the graphs of the CPU backend to Go, which computes parts of them.

#include <utility>

#include "bridge_internal.h"
#include "memory_abi.h"

extern "C" bool goGraph(uintptr_t handle, void * nodes, int32_t count);

namespace {

// The diverted decode of this compute thread.
thread_local struct {
    uintptr_t handle;
    decltype(backend_view::graph_compute) compute;
    ggml_backend * backend;
    ggml_cgraph * graph;
    int batch_size;
} current;

int divert(ggml_backend *, ggml_cgraph * graph, int batch_size) {
    current.graph = graph;
    current.batch_size = batch_size;
    return goGraph(current.handle, ggml_graph_nodes(graph), ggml_graph_n_nodes(graph)) ? 0 : -1;
}

} // namespace

extern "C" bool td_can_divert(td_model * m) { return ggml_backend_sched_get_n_backends(m->ctx->get_sched()) == 1; }

extern "C" void td_set_diversion(td_model * m, uintptr_t handle) { m->diversion = handle; }

extern "C" void td_decode_diverted(void * model) {
    auto * m = static_cast<td_model *>(model);
    current.handle = m->diversion;
    current.backend = ggml_backend_sched_get_backend(m->ctx->get_sched(), 0);
    auto & compute = reinterpret_cast<backend_view *>(current.backend)->graph_compute;
    current.compute = std::exchange(compute, divert);
    td_decode(m);
    compute = current.compute;
}

extern "C" bool td_compute_diverted(void) {
    td_error ignored;
    return guarded(&ignored, false, [] { return current.compute(current.backend, current.graph, current.batch_size) == 0; });
}
