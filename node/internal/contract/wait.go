package contract

import "context"

type waitKey struct{}

// WaitHook keeps a client informed during a wait, until done is called.
type WaitHook func(context.Context) (_ context.Context, done func())

// WithWaitHook is for the steps of a request that come before its keep-alives and progress reports.
func WithWaitHook(ctx context.Context, hook WaitHook) context.Context {
	return context.WithValue(ctx, waitKey{}, hook)
}

// BeginWait announces a wait that may be as long as a load. Only the request's goroutine may call it.
func BeginWait(ctx context.Context) (_ context.Context, done func()) {
	if hook, ok := ctx.Value(waitKey{}).(WaitHook); ok {
		return hook(ctx)
	}
	return ctx, func() {}
}
