package media

import (
	"image"
	"io"
	"math"

	"golang.org/x/image/webp"
)

// decodeWebP corrects the colours of lossy files. VP8 uses video levels (luma 16 to 235), but
// the decoder returns its samples as an image.YCbCr, which has the full range.
func decodeWebP(r io.Reader) (image.Image, error) {
	m, err := webp.Decode(r)
	planes, _ := m.(*image.YCbCr)
	if withAlpha, ok := m.(*image.NYCbCrA); ok {
		planes = &withAlpha.YCbCr
	}
	if planes != nil {
		stretch(planes.Y, 16, 0, 255.0/219)
		stretch(planes.Cb, 128, 128, 255.0/224)
		stretch(planes.Cr, 128, 128, 255.0/224)
	}
	return m, err
}

// stretch scales samples around a value, which it moves from one level to another.
func stretch(samples []byte, from, to, scale float64) {
	var table [256]byte
	for i := range table {
		table[i] = byte(min(max(math.Round((float64(i)-from)*scale+to), 0), 255))
	}
	for i, v := range samples {
		samples[i] = table[v]
	}
}
