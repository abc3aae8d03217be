#include "streams.h"

#include <stdatomic.h>

// Positions in ggml_backend_device and ggml_backend, in words.
enum { device_init_backend = 5, backend_guid = 0, backend_synchronize = 8, probe_words = 64 };

enum { type_f32 = 0 };

typedef uintptr_t * (*init_function)(uintptr_t * device, const char * parameters);
typedef void (*wait_function)(uintptr_t * backend);
typedef void (*copy_function)(st_ggml_tensor *, void *, size_t, size_t);

// The functions that were replaced, by device. All backends of one guid wait with the same function.
static struct {
    uintptr_t * device;
    init_function init;
    _Atomic uintptr_t guid, wait;
} watched[ST_STREAMS_MAX];
static _Atomic size_t watched_count;

static st_streams_api ggml;

static _Thread_local st_streams captured;
static _Thread_local bool capturing, skip_all, skip_next;
static _Thread_local uintptr_t * skipped; // the backend of the node that the callback is looking at

static void wait_now(uintptr_t * backend) {
    for (size_t i = 0; i < watched_count; i++) {
        if (watched[i].guid == backend[backend_guid] && watched[i].wait) {
            ((wait_function) watched[i].wait)(backend);
            return;
        }
    }
}

static void wait_unless_skipped(uintptr_t * backend) {
    if (skip_next) {
        skip_next = false;
        skipped = backend;
    } else if (!skip_all) {
        wait_now(backend);
    }
}

static uintptr_t * init_and_capture(uintptr_t * device, const char * parameters) {
    size_t i = 0;
    while (watched[i].device != device) {
        i++;
    }
    bool outermost = capturing; // a backend may create others for its own use
    capturing = false;
    uintptr_t * backend = watched[i].init(device, parameters);
    capturing = outermost;
    if (backend && capturing && captured.count < ST_STREAMS_MAX) {
        watched[i].wait = backend[backend_synchronize];
        watched[i].guid = backend[backend_guid];
        backend[backend_synchronize] = (uintptr_t) wait_unless_skipped;
        captured.backends[captured.count++] = (uintptr_t) backend;
    }
    return backend;
}

static uintptr_t * wrong_place(uintptr_t * object) { return NULL; }

static uintptr_t * right_place(uintptr_t * object) {
    object[probe_words - 1] = 0;
    return NULL;
}

// calls reports whether a function of ggml calls the function at a position in its argument.
static bool calls(uintptr_t function, size_t position) {
    uintptr_t object[probe_words];
    for (size_t i = 0; i < probe_words; i++) {
        object[i] = (uintptr_t) (i == position ? right_place : wrong_place);
    }
    ((init_function) function)(object, NULL);
    return object[probe_words - 1] == 0;
}

bool st_streams_init(st_streams_api api) {
    ggml = api;
    return calls(api.dev_init, device_init_backend) && calls(api.synchronize, backend_synchronize);
}

bool st_watch_device(uintptr_t address) {
    uintptr_t * device = (uintptr_t *) address;
    if (watched_count == ST_STREAMS_MAX) {
        return false;
    }
    watched[watched_count].device = device;
    watched[watched_count].init = (init_function) device[device_init_backend];
    watched_count++;
    device[device_init_backend] = (uintptr_t) init_and_capture;
    return true;
}

void st_capture(void) {
    captured.count = 0;
    capturing = true;
}

st_streams st_captured(void) {
    capturing = false;
    return captured;
}

void st_skip_waits(bool skip) { skip_all = skip; }

bool st_eval(void * node, bool ask, void * evaluation) {
    const st_evaluation * e = evaluation;
    if (ask) {
        skip_next = e->overlap;
        skipped = NULL;
    }
    return ((bool (*)(void *, bool, uintptr_t)) e->callback)(node, ask, e->data);
}

static void make_up_wait(void) {
    if (skipped) {
        wait_now(skipped);
    }
}

void st_eval_get(st_ggml_tensor * tensor, void * data, size_t offset, size_t size) {
    if (skipped && tensor->type == type_f32) {
        ((void (*)(uintptr_t *, st_ggml_tensor *, void *, size_t, size_t)) ggml.get_async)(skipped, tensor, data, offset, size);
        return;
    }
    make_up_wait();
    ((copy_function) ggml.get)(tensor, data, offset, size);
}

void st_eval_set(st_ggml_tensor * tensor, void * data, size_t offset, size_t size) {
    make_up_wait();
    ((copy_function) ggml.set)(tensor, data, offset, size);
}
