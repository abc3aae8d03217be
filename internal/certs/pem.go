package certs

import (
	"bytes"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

var (
	pemComment = regexp.MustCompile(`(?m)(^|\r)[ \t]*#[^\r\n]*`)
	pemBegin   = regexp.MustCompile(`-----BEGIN ([A-Z0-9 ]+)-----`)
	// pemSpace is what stands between the lines of a block, also in a JSON or .env value.
	pemSpace = regexp.MustCompile(`\s|\\[rn]`)
)

// normalizePEM rewrites a file so that package pem reads all its blocks. That package silently skips
// one after a byte order mark, an indentation or a missing line end, and reads no UTF-16. A damaged
// block is an error, and DER certificates are converted.
func normalizePEM(data []byte) (out []byte, err error) {
	if certificates, err := x509.ParseCertificates(data); err == nil {
		for _, c := range certificates {
			out = append(out, EncodePEM(c)...)
		}
		return out, nil
	}
	// PEM is ASCII, so this also decodes UTF-16, and files of several encodings that were joined.
	ascii := slices.DeleteFunc(bytes.Clone(data), func(b byte) bool { return b == 0 || b >= 0x80 })
	text := pemComment.ReplaceAllString(string(ascii), "")
	for number := 1; ; number++ {
		begin := pemBegin.FindStringSubmatchIndex(text)
		if begin == nil {
			return out, nil
		}
		kind := text[begin[2]:begin[3]]
		body, rest, ended := strings.Cut(text[begin[1]:], "-----END "+kind+"-----")
		der, err := decodeBlock(kind, body, ended)
		if err != nil {
			return nil, fmt.Errorf("block %d (%s) %w", number, kind, err)
		}
		out, text = append(out, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})...), rest
	}
}

func decodeBlock(kind, body string, ended bool) ([]byte, error) {
	der, err := base64.StdEncoding.DecodeString(pemSpace.ReplaceAllString(body, ""))
	switch {
	case strings.HasPrefix(kind, "ENCRYPTED") || strings.Contains(body, ",ENCRYPTED"):
		return nil, errors.New("is encrypted; remove the passphrase with `openssl pkey`")
	case !ended:
		return nil, errors.New("has no END line; copy the file again")
	case err != nil:
		return nil, errors.New("is not valid base64; copy the file again")
	}
	return der, nil
}
