package sim

import (
	"bufio"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"unicode"
)

// The required columns of each CSV format: time, input tokens, output tokens.
var (
	azureColumns    = []string{"TIMESTAMP", "ContextTokens", "GeneratedTokens"}
	burstGPTColumns = []string{"Timestamp", "Request tokens", "Response tokens"}
)

// csvHeader describes the header row of a CSV trace.
type csvHeader struct {
	line      int // lines above it
	separator rune
	names     []string // normalized by columnKey
	matches   int      // required columns that it has
}

// columnKey normalizes a column name: case, spaces and punctuation do not matter.
func columnKey(name string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsLetter(r) || unicode.IsDigit(r) {
			return unicode.ToLower(r)
		}
		return -1
	}, name)
}

func newCSVReader(r io.Reader, separator rune) *csv.Reader {
	rows := csv.NewReader(r)
	rows.Comma, rows.FieldsPerRecord, rows.ReuseRecord = separator, -1, true
	rows.TrimLeadingSpace = separator != '\t' // it would swallow empty fields
	return rows
}

// findHeader returns the first line of head that names the most of the wanted columns.
// Titles, comments and Excel's "sep=" line may precede it.
func findHeader(head string, wanted []string) (best csvHeader) {
	lines := strings.Split(strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(head), "\n")
	for n, line := range lines[:min(len(lines), headLines)] {
		for _, separator := range ",;\t|" {
			row, err := newCSVReader(strings.NewReader(strings.TrimRight(line, " ")), separator).Read()
			if err != nil {
				continue
			}
			h := csvHeader{line: n, separator: separator}
			for _, name := range row {
				h.names = append(h.names, columnKey(name))
			}
			for _, name := range wanted {
				if slices.Contains(h.names, columnKey(name)) {
					h.matches++
				}
			}
			if h.matches == len(wanted) {
				return h
			}
			if h.matches > best.matches {
				best = h
			}
		}
	}
	return best
}

// positions returns the index of each wanted column.
func (h csvHeader) positions(wanted []string) ([]int, error) {
	var out []int
	for _, name := range wanted {
		at := slices.Index(h.names, columnKey(name))
		if at < 0 {
			return nil, fmt.Errorf("line %d: column %q is missing; it must name %s", h.line+1, name, strings.Join(wanted, ", "))
		}
		out = append(out, at)
	}
	return out, nil
}

// csvRecords calls do with the wanted fields of each data row. It skips blank rows, comments,
// and repeated headers, which concatenated files have.
func csvRecords(r io.Reader, wanted []string, do func(fields []string) error) error {
	in := &lineReader{r: decodeText(r)}
	text := bufio.NewReaderSize(in, headBytes)
	head, err := text.Peek(headBytes)
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	if len(head) == 0 {
		return nil
	}
	header := findHeader(string(head), wanted)
	positions, err := header.positions(wanted)
	if err != nil {
		return err
	}
	// Blank lines stand in for those up to the header, so that errors name the file's line.
	for range header.line + 1 {
		if _, err := text.ReadString('\n'); err != nil && !errors.Is(err, io.EOF) {
			return err
		}
	}
	rows := newCSVReader(io.MultiReader(strings.NewReader(strings.Repeat("\n", header.line+1)), text), header.separator)
	fields := make([]string, len(wanted))
	for {
		row, err := rows.Read()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		in.pending = 0
		blank := !slices.ContainsFunc(row, func(field string) bool { return strings.TrimSpace(field) != "" })
		// An unused first column may hold data such as "#12".
		comment := strings.HasPrefix(row[0], "# ") && slices.Contains(positions, 0) || strings.HasPrefix(row[0], "#") && len(row) == 1
		if blank || comment || slices.EqualFunc(row, header.names, func(field, name string) bool { return columnKey(field) == name }) {
			continue
		}
		line, _ := rows.FieldPos(0)
		for i, at := range positions {
			if at >= len(row) {
				return fmt.Errorf("line %d: it has %d columns; %q is column %d", line, len(row), wanted[i], at+1)
			}
			fields[i] = strings.TrimSpace(row[at])
		}
		if err := do(fields); err != nil {
			return fmt.Errorf("line %d: %w", line, err)
		}
	}
}
