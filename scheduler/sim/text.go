package sim

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// decompress unpacks gzip and passes text through.
func decompress(r io.Reader) (io.Reader, error) {
	in := bufio.NewReader(r)
	magic, err := in.Peek(4)
	switch {
	case err != nil && !errors.Is(err, io.EOF):
		return nil, err
	case bytes.HasPrefix(magic, []byte("\x1f\x8b")):
		return gzip.NewReader(in)
	case string(magic) == "PK\x03\x04":
		return nil, errors.New("the file is a spreadsheet or a ZIP archive; save it as CSV, or unpack it")
	}
	return in, nil
}

// decodeText removes a byte order mark and converts UTF-16, which Windows programs write, to UTF-8.
func decodeText(r io.Reader) io.Reader {
	return transform.NewReader(r, unicode.BOMOverride(transform.Nop))
}

// lineReader converts CR and CRLF to LF and limits the size of a record, which the CSV and
// JSON decoders would otherwise buffer whole. The caller resets pending after each record.
type lineReader struct {
	r       io.Reader
	afterCR bool
	ended   bool
	pending int // bytes read since the last record
	lines   int // line ends read
}

func (l *lineReader) Read(b []byte) (int, error) {
	if l.pending > lineBytesMax {
		return 0, fmt.Errorf("a record has more than %d bytes; is a quote left open?", lineBytesMax)
	}
	n, err := l.r.Read(b[:min(len(b), 4096)])
	out := b[:0]
	for _, c := range b[:n] {
		switch {
		case c == '\n' && l.afterCR:
		case c == '\r' || c == '\n':
			out = append(out, '\n')
			l.lines++
		default:
			out = append(out, c)
		}
		l.afterCR = c == '\r'
	}
	l.pending += n
	l.ended = errors.Is(err, io.EOF)
	return len(out), err
}

// jsonRecords calls do for each value of a JSON Lines file or of one JSON array. A value may
// span lines, as in the output of jq.
func jsonRecords(r io.Reader, do func(record []byte) error) error {
	text := bufio.NewReaderSize(decodeText(r), headBytes)
	head, err := text.Peek(headBytes)
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	inArray := bytes.HasPrefix(bytes.TrimSpace(head), []byte("["))
	in := &lineReader{r: text}
	dec := json.NewDecoder(in)
	// located names the line at the decoder's position, after any characters of skip.
	located := func(err error, skip string) error {
		rest, _ := io.ReadAll(dec.Buffered()) // reads from memory
		return fmt.Errorf("line %d: %w", 1+in.lines-bytes.Count(bytes.TrimLeft(rest, skip), []byte("\n")), err)
	}
	if inArray {
		if _, err := dec.Token(); err != nil {
			return err
		}
	}
	var record json.RawMessage
	for {
		if inArray && !dec.More() {
			if _, err := dec.Token(); err != nil {
				return located(fmt.Errorf("the JSON array is not closed: %w", err), "")
			}
			inArray = false
		}
		if err := dec.Decode(&record); errors.Is(err, io.EOF) && !inArray {
			return nil
		} else if err != nil && inArray && in.ended {
			return located(fmt.Errorf("the JSON array is not closed: %w", err), "")
		} else if err != nil {
			return located(err, " \t\n")
		}
		if err := do(record); err != nil {
			return located(err, "")
		}
		in.pending = 0
	}
}
