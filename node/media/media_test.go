package media

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"hash/crc32"
	"image"
	"image/color"
	"image/draw"
	"image/gif"
	"image/jpeg"
	"image/png"
	"io"
	"slices"
	"strings"
	"testing"

	"golang.org/x/image/bmp"
)

func encode(t testing.TB, m image.Image, with func(io.Writer, image.Image) error) []byte {
	t.Helper()
	var b bytes.Buffer
	if err := with(&b, m); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

// redFiles returns a red image of 4x2 pixels in each format.
func redFiles(t testing.TB) map[string][]byte {
	m := image.NewRGBA(image.Rect(0, 0, 4, 2))
	draw.Draw(m, m.Rect, image.NewUniform(color.RGBA{255, 0, 0, 255}), image.Point{}, draw.Src)
	lossless, _ := base64.StdEncoding.DecodeString("UklGRhwAAABXRUJQVlA4TA8AAAAvA0AAAAcQ/Y/+ByKi/wEA")
	lossy, _ := base64.StdEncoding.DecodeString("UklGRkAAAABXRUJQVlA4IDQAAAAwAgCdASoEAAIAAMASJaACdLoB+AH4AARoAAD++iGX/3easNN39a3/9aOfron+tHP/WVgA")
	return map[string][]byte{
		"PNG": encode(t, m, png.Encode), "BMP": encode(t, m, bmp.Encode), "WebP": lossless, "lossy WebP": lossy,
		"JPEG": encode(t, m, func(w io.Writer, m image.Image) error { return jpeg.Encode(w, m, nil) }),
		"GIF":  encode(t, m, func(w io.Writer, m image.Image) error { return gif.Encode(w, m, nil) }),
	}
}

func pixels(t *testing.T, data []byte) (*Image, []byte) {
	t.Helper()
	m, err := Parse(data)
	if err != nil {
		t.Fatal(err)
	}
	rgb, err := m.RGB()
	if err != nil {
		t.Fatal(err)
	}
	return m, rgb
}

func TestFormats(t *testing.T) {
	for name, data := range redFiles(t) {
		if m, rgb := pixels(t, data); m.Width != 4 || m.Height != 2 || len(rgb) != 24 || rgb[21] < 250 || rgb[22] > 5 || rgb[23] > 5 {
			t.Errorf("%s: %dx%d, %v", name, m.Width, m.Height, rgb)
		}
	}
}

func TestTransparencyIsWhite(t *testing.T) {
	m := &image.NRGBA{Pix: []byte{0, 0, 0, 0, 255, 0, 0, 128}, Stride: 8, Rect: image.Rect(0, 0, 2, 1)}
	if _, rgb := pixels(t, encode(t, m, png.Encode)); !bytes.Equal(rgb, []byte{255, 255, 255, 255, 127, 127}) {
		t.Error(rgb)
	}
}

func exif(value byte) []byte {
	return append([]byte("MM\x00\x2a\x00\x00\x00\x08\x00\x01\x01\x12\x00\x03\x00\x00\x00\x01\x00"), value, 0, 0)
}

func withPNGExif(file, exif []byte) []byte {
	const header = 33
	chunk := append([]byte("eXIf"), exif...)
	return slices.Concat(file[:header], []byte{0, 0, 0, byte(len(exif))}, binary.BigEndian.AppendUint32(chunk, crc32.ChecksumIEEE(chunk)), file[header:])
}

func TestOrientation(t *testing.T) {
	file := encode(t, &image.Gray{Pix: []byte("abcdef"), Stride: 3, Rect: image.Rect(0, 0, 3, 2)}, png.Encode)
	for value, want := range []string{"abc def", "abc def", "cba fed", "fed cba", "def abc", "ad be cf", "da eb fc", "fc eb da", "cf be ad", "abc def"} {
		m, rgb := pixels(t, withPNGExif(file, exif(byte(value))))
		var rows []string
		for row := range slices.Chunk(rgb, 3*m.Width) {
			rows = append(rows, string(slices.Compact(row)))
		}
		if got := strings.Join(rows, " "); got != want {
			t.Errorf("orientation %d: %q, want %q", value, got, want)
		}
	}
	for name, data := range rotatedFiles(t) {
		if m, _ := pixels(t, data); m.Width != 2 || m.Height != 4 {
			t.Errorf("%s: %dx%d", name, m.Width, m.Height)
		}
	}
}

func rotatedFiles(t testing.TB) map[string][]byte {
	files, little := redFiles(t), "II\x2a\x00\x08\x00\x00\x00\x01\x00\x12\x01\x03\x00\x01\x00\x00\x00\x06\x00\x00\x00"
	return map[string][]byte{
		"PNG":  withPNGExif(files["PNG"], exif(6)),
		"JPEG": slices.Concat([]byte("\xff\xd8\xff\xe1\x00\x1e"+exifPrefix+little), files["JPEG"][2:]),
		"WebP": slices.Concat(files["WebP"], []byte("EXIF\x16\x00\x00\x00"), exif(8)),
	}
}

func TestRefusals(t *testing.T) {
	files := redFiles(t)
	sized := func(width, height uint16) []byte {
		data := slices.Clone(files["GIF"])
		binary.LittleEndian.PutUint16(data[6:], width)
		binary.LittleEndian.PutUint16(data[8:], height)
		return data
	}
	scan := files["JPEG"][bytes.Index(files["JPEG"], []byte{0xff, markerSOS}) : len(files["JPEG"])-2]
	v := NewVerifier()
	for want, data := range map[string][]byte{
		"not supported": []byte("<svg/>"), "compress it": make([]byte, MaxBytes+1), "8192x6145": sized(8192, 6145), "16385x100": sized(16385, 100),
		"0x0": sized(0, 0), "aspect ratio": sized(402, 2), "PNG image cannot": files["PNG"][:50],
		"65 scans": bytes.Replace(files["JPEG"], scan, bytes.Repeat(scan, maxScans+1), 1),
	} {
		for range 2 { // the second verdict is remembered
			m, err := Parse(data)
			if err == nil {
				err = v.Verify(t.Context(), m)
			}
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%v, want %q", err, want)
			}
		}
	}
}

func FuzzDecode(f *testing.F) {
	for _, files := range []map[string][]byte{redFiles(f), rotatedFiles(f)} {
		for _, data := range files {
			f.Add(data)
		}
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		m, err := Parse(data)
		if err != nil || m.Width*m.Height > 1<<18 {
			return
		}
		if rgb, err := m.RGB(); err == nil && len(rgb) != 3*m.Width*m.Height {
			t.Fatalf("%d bytes for %dx%d", len(rgb), m.Width, m.Height)
		}
	})
}
