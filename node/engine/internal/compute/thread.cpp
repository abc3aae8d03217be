#include "thread.h"

#include <unistd.h>

#include <cerrno>
#include <condition_variable>
#include <mutex>
#include <new>
#include <utility>

#include "stopwatch.h"

struct cmp_thread {
    std::condition_variable changed;

    std::mutex mutex; // guards the rest
    void (*task)(void *) = nullptr;
    uintptr_t argument = 0;
    cmp_timing timing{};
    bool stop = false;

    void loop(int done) {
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
            // One byte in an empty pipe: this neither waits nor fails.
            while (write(done, "", 1) < 0 && errno == EINTR) {
            }
        }
    }
};

extern "C" cmp_thread * cmp_new(void) { return new (std::nothrow) cmp_thread; }

extern "C" void cmp_loop(cmp_thread * t, int done) { t->loop(done); }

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
