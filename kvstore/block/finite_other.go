//go:build !amd64

package block

func finite16Vector(b []byte) (rest []byte, ok bool) { return b, true }
