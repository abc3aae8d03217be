#include "thread.h"

#if defined(_WIN32)
#include <windows.h>
#else
#include <unistd.h>
#endif

#include <cerrno>
#include <condition_variable>
#include <mutex>
#include <new>
#include <utility>

#include "stopwatch.h"

// ring writes one byte to an empty pipe, which neither waits nor fails.
static void ring(uintptr_t pipe) {
#if defined(_WIN32)
    DWORD written;
    WriteFile(reinterpret_cast<HANDLE>(pipe), "", 1, &written, nullptr);
#else
    while (write(int(pipe), "", 1) < 0 && errno == EINTR) {
    }
#endif
}

struct cmp_thread {
    std::condition_variable changed;

    std::mutex mutex; // guards the rest
    void (*task)(void *) = nullptr;
    uintptr_t argument = 0;
    cmp_timing timing{};
    bool stop = false;

    void loop(uintptr_t done) {
        for (;;) {
            std::unique_lock<std::mutex> lock(mutex);
            changed.wait(lock, [this] { return stop || task; });
            if (stop) {
                return;
            }
            compute::stopwatch watch;
            std::exchange(task, nullptr)(reinterpret_cast<void *>(argument));
            timing = watch.read();
            lock.unlock();
            ring(done);
        }
    }
};

extern "C" cmp_thread * cmp_new(void) { return new (std::nothrow) cmp_thread; }

extern "C" void cmp_loop(cmp_thread * t, uintptr_t done) { t->loop(done); }

extern "C" void cmp_start(cmp_thread * t, void (*task)(void *), uintptr_t argument) {
    {
        std::lock_guard<std::mutex> lock(t->mutex);
        t->task = task;
        t->argument = argument;
    }
    t->changed.notify_one();
}

extern "C" cmp_timing cmp_last(cmp_thread * t) {
    std::lock_guard<std::mutex> lock(t->mutex);
    return t->timing;
}

extern "C" void cmp_stop(cmp_thread * t) {
    {
        std::lock_guard<std::mutex> lock(t->mutex);
        t->stop = true;
    }
    t->changed.notify_one();
}

extern "C" void cmp_free(cmp_thread * t) { delete t; }
