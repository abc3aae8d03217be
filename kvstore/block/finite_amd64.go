package block

import "golang.org/x/sys/cpu"

// finite16Vector checks the leading multiple of 128 bytes, and returns the rest.
func finite16Vector(b []byte) (rest []byte, ok bool) {
	n := len(b) &^ 127
	if n == 0 || !cpu.X86.HasAVX2 {
		return b, true
	}
	return b[n:], finite16AVX2(&b[0], n)
}

//go:noescape
func finite16AVX2(p *byte, n int) bool
