// Package media decodes the images of requests: PNG, JPEG, WebP, GIF (the first frame) and
// BMP. No C code sees a client's file, only the RGB pixels that Image.RGB returns.
//
// Parse reads just the header and applies the limits, so it is cheap. Pixels are decoded
// when a Verifier first meets an image, and where the vision encoder has to run. The package
// opens no files and no connections.
package media
