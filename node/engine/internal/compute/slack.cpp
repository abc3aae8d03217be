// Go's monitor thread looks after goroutines every 20 µs while any of them runs, to
// which the kernel adds its slack of 50 µs. Every look takes a core from one compute
// thread, for which all others wait. With more slack it looks 3 times for a token
// instead of 10; timers of this process may be late by as much. Threads inherit it, and
// that one is the first that the runtime starts: only a constructor comes before it.
#if defined(__linux__)

#include <sys/prctl.h>

namespace {

constexpr unsigned long slack_ns = 1000 * 1000;

__attribute__((constructor)) void set_slack() {
    prctl(PR_SET_TIMERSLACK, slack_ns, 0, 0, 0);
}

} // namespace

#endif
