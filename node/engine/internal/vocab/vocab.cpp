#include <pthread.h>

#include <climits>
#include <cstdio>
#include <exception>

#include "vocab.h"

// voc_run calls f(argument), and returns false if a library of Microsoft's C++ ABI throws
// meanwhile. GCC's catch (...) does not see such exceptions, and it has no __try.
extern "C" bool voc_run(void (*f)(void *), void * argument);

#if defined(__SEH__) && defined(__x86_64__)
asm(R"(
    .text
    .globl voc_run
    .seh_proc voc_run
voc_run:
    subq $40, %rsp
    .seh_stackalloc 40
    .seh_endprologue
    .seh_handler __C_specific_handler, @except
    .seh_handlerdata
    .long 1
    .rva .Lvoc_try, .Lvoc_caught, .Lvoc_filter, .Lvoc_caught
    .text
.Lvoc_try:
    movq %rcx, %rax
    movq %rdx, %rcx
    call *%rax
    movl $1, %eax
    jmp .Lvoc_return
.Lvoc_caught:
    xorl %eax, %eax
.Lvoc_return:
    addq $40, %rsp
    ret
    .seh_endproc
.Lvoc_filter:
    movq (%rcx), %rcx
    xorl %eax, %eax
    cmpl $0xE06D7363, (%rcx)  # the exception code of a C++ throw
    sete %al
    ret
)");
#else
extern "C" bool voc_run(void (*f)(void *), void * argument) {
    f(argument);
    return true;
}
#endif

namespace {

// Bits of llama_token_attr.
constexpr int32_t attr_unknown = 1 << 0, attr_control = 1 << 3, attr_user = 1 << 4;

template <typename R, typename... A> R call(uintptr_t function, A... args) { return reinterpret_cast<R (*)(A...)>(function)(args...); }

void set_error(voc_error * err, const char * text) { std::snprintf(err->text, sizeof err->text, "%s", text); }

template <typename F> int32_t guarded(voc_error * err, F f) {
    int32_t result = INT32_MIN;
    auto run = [&] {
        try {
            result = f();
        } catch (const std::exception & e) {
            set_error(err, e.what());
        } catch (...) {
            set_error(err, "unknown C++ exception");
        }
    };
    if (!voc_run([](void * p) { (*static_cast<decltype(run) *>(p))(); }, &run)) {
        set_error(err, "unknown C++ exception");
    }
    return result;
}

struct tokenize_call {
    const voc_source * source;
    const char * text;
    int32_t len;
    int32_t * tokens;
    int32_t n;
    bool special;
    voc_error * err;
    int32_t result;

    void run() {
        result = guarded(err, [&]() -> int32_t {
            int32_t got = call<int32_t>(source->tokenize, source->vocab, text, len, tokens, n, false, special);
            if (got == INT32_MIN) {
                set_error(err, "too many tokens");
            }
            return got;
        });
    }
};

void * run_tokenize(void * call) {
    static_cast<tokenize_call *>(call)->run();
    return nullptr;
}

// run_on_stack runs c on a thread of its own with that much stack.
bool run_on_stack(tokenize_call & c, size_t stack) {
    pthread_attr_t attr;
    if (pthread_attr_init(&attr) != 0) {
        return false;
    }
    pthread_t thread;
    bool started = pthread_attr_setstacksize(&attr, stack) == 0 && pthread_create(&thread, &attr, run_tokenize, &c) == 0;
    pthread_attr_destroy(&attr);
    return started && pthread_join(thread, nullptr) == 0;
}

} // namespace

extern "C" int32_t voc_number(const voc_source * s, uintptr_t getter) { return getter ? call<int32_t>(getter, s->vocab) : 0; }

extern "C" bool voc_flag(const voc_source * s, uintptr_t getter) { return getter && call<bool>(getter, s->vocab); }

extern "C" int32_t voc_piece(const voc_source * s, int32_t token, char * buf, int32_t n, uint8_t * flags, voc_error * err) {
    return guarded(err, [&]() -> int32_t {
        int32_t attr = call<int32_t>(s->attr, s->vocab, token);
        bool eog = call<bool>(s->is_eog, s->vocab, token);
        *flags = uint8_t((attr & (attr_control | attr_unknown) ? VOC_CONTROL : 0) | (attr & attr_user ? VOC_USER : 0) | (eog ? VOC_EOG : 0));
        return call<int32_t>(s->piece, s->vocab, token, buf, n, 0, true);
    });
}

extern "C" int32_t voc_tokenize(const voc_source * s, const char * text, int32_t len, int32_t * tokens, int32_t n, bool special, size_t stack, voc_error * err) {
    tokenize_call c{s, text, len, tokens, n, special, err, INT32_MIN};
    if (stack == 0) {
        c.run();
    } else if (!run_on_stack(c, stack)) {
        set_error(err, "no memory for the stack that this text needs");
    }
    return c.result;
}
