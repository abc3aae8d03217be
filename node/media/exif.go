package media

import (
	"bytes"
	"encoding/binary"
)

const (
	exifPrefix     = "Exif\x00\x00"
	tagOrientation = 0x0112
)

// orientation turns stored pixels upright: first the flips, then the transposition.
type orientation struct{ flipX, flipY, transpose bool }

// orientations are by the value of the EXIF tag.
var orientations = map[uint16]orientation{
	2: {flipX: true}, 3: {flipX: true, flipY: true}, 4: {flipY: true},
	5: {transpose: true}, 6: {flipY: true, transpose: true}, 7: {true, true, true}, 8: {flipX: true, transpose: true},
}

// exifOrientation reads the first directory of EXIF data. Damaged data means upright, as it
// does in image viewers.
func exifOrientation(exif []byte) orientation {
	tiff := bytes.TrimPrefix(exif, []byte(exifPrefix))
	if len(tiff) < 8 {
		return orientation{}
	}
	var order binary.ByteOrder = binary.BigEndian
	if tiff[0] == 'I' {
		order = binary.LittleEndian
	}
	offset := int64(order.Uint32(tiff[4:]))
	if order.Uint16(tiff[2:]) != 42 || offset+2 > int64(len(tiff)) {
		return orientation{}
	}
	for n, entry := order.Uint16(tiff[offset:]), tiff[offset+2:]; n > 0 && len(entry) >= 12; n, entry = n-1, entry[12:] {
		if order.Uint16(entry) == tagOrientation {
			return orientations[order.Uint16(entry[8:])]
		}
	}
	return orientation{}
}

// pngExif walks chunks of length, type, payload and checksum.
func pngExif(data []byte) []byte {
	for at, size := int64(8), int64(len(data)); at+8 <= size; {
		end := at + 8 + int64(binary.BigEndian.Uint32(data[at:]))
		if string(data[at+4:at+8]) == "eXIf" {
			return data[at+8 : min(end, size)]
		}
		at = end + 4
	}
	return nil
}

// webpExif walks chunks of type, length and payload, padded to even offsets.
func webpExif(data []byte) []byte {
	for at, size := int64(12), int64(len(data)); at+8 <= size; {
		end := at + 8 + int64(binary.LittleEndian.Uint32(data[at+4:]))
		if string(data[at:at+4]) == "EXIF" {
			return data[at+8 : min(end, size)]
		}
		at = end + end%2
	}
	return nil
}
