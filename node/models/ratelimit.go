package models

import (
	"context"
	"fmt"
	"net/http"
	"regexp"
	"strconv"
	"time"
)

// maxRateLimitWait bounds the total wait of one request. Hugging Face counts requests in
// windows of five minutes.
const maxRateLimitWait = 11 * time.Minute

// exhaustedPattern matches a RateLimit header with no requests remaining: "api";r=0;t=55.
var exhaustedPattern = regexp.MustCompile(`;\s*r\s*=\s*0\s*;\s*t\s*=\s*([0-9]+)`)

// retryDelay is how long a 429 response asks the client to wait; 0 if it does not say.
func retryDelay(h http.Header, now time.Time) time.Duration {
	value := h.Get("Retry-After")
	if m := exhaustedPattern.FindStringSubmatch(h.Get("RateLimit")); m != nil {
		value = m[1]
	}
	if seconds, err := strconv.ParseUint(value, 10, 32); err == nil {
		return time.Duration(seconds+1) * time.Second // the server rounds down
	}
	if at, err := http.ParseTime(value); err == nil {
		return max(at.Sub(now), 0)
	}
	return 0
}

// progressKey is the context key of a pull's func(Progress), for reporting waits.
type progressKey struct{}

// followWithRetry is follow that waits out rate limits.
func (w *web) followWithRetry(ctx context.Context, r request) (*http.Response, error) {
	var waited time.Duration
	for attempt := 1; ; attempt++ {
		resp, err := w.follow(ctx, r)
		if err != nil || resp.StatusCode != http.StatusTooManyRequests {
			return resp, err
		}
		resp.Body.Close()
		delay := max(retryDelay(resp.Header, time.Now()), backoff(attempt)).Round(time.Second)
		if delay > maxRateLimitWait-waited || attempt == maxAttempts {
			hint := fmt.Sprintf("rate limited, try again in %v", delay)
			if r.token == "" && r.url.Host == w.hub.Host {
				hint += "; `hf auth login` or HF_TOKEN raises the limit"
			}
			return nil, &StatusError{Host: r.url.Host, Status: resp.StatusCode, Hint: hint}
		}
		if steps, ok := ctx.Value(progressKey{}).(func(Progress)); ok {
			steps(Progress{Status: fmt.Sprintf("rate limited by %s, retrying in %v", r.url.Host, delay)})
		}
		if err := w.sleep(ctx, delay); err != nil {
			return nil, err
		}
		waited += delay
	}
}

func sleepContext(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
