package cli

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"unicode/utf8"
)

const (
	columnGap = 2
	// shortCell is the width up to which a cell, such as "5.1 GiB", is never wrapped.
	shortCell = 14
)

// table prints aligned columns. On a terminal that is too narrow it wraps cells between words, or
// else gives each row more lines.
type table struct {
	out     io.Writer
	width   int // 0: no limit
	hasHead bool
	rows    [][]string
}

func newTable(out io.Writer, head ...string) *table {
	t := &table{out: out, width: terminalWidth(out), hasHead: len(head) > 0 && head[0] == strings.ToUpper(head[0])}
	if len(head) > 0 {
		t.row(head...)
	}
	return t
}

func (t *table) row(cells ...string) {
	shown := make([]string, len(cells))
	for i, cell := range cells {
		shown[i] = printable(cell) // a tab or a line end would forge cells
	}
	t.rows = append(t.rows, shown)
}

func (t *table) flush() error {
	defer func() { t.rows = nil }()
	widths, fits := t.columns()
	if !fits {
		return t.printInTwoLines()
	}
	w := tabwriter.NewWriter(t.out, 0, 8, columnGap, ' ', 0)
	for _, row := range t.rows {
		for _, line := range wrapRow(row, widths) {
			io.WriteString(w, strings.Join(line, "\t")+"\n")
		}
	}
	return w.Flush()
}

// columns narrows the widest columns until the table fits, as far as their words allow.
func (t *table) columns() (widths []int, fits bool) {
	var least []int
	for _, row := range t.rows {
		for i, cell := range row {
			if i == len(widths) {
				widths, least = append(widths, 0), append(least, 0)
			}
			widths[i] = max(widths[i], utf8.RuneCountInString(cell))
			least[i] = max(least[i], min(utf8.RuneCountInString(cell), shortCell))
			for word := range strings.FieldsSeq(cell) {
				least[i] = max(least[i], len(indentOf(cell))+utf8.RuneCountInString(word))
			}
		}
	}
	excess := columnGap*(len(widths)-1) - t.width
	for _, width := range widths {
		excess += width
	}
	for ; t.width > 0 && excess > 0; excess-- {
		widest := -1
		for i, width := range widths {
			if width > least[i] && (widest < 0 || width > widths[widest]) {
				widest = i
			}
		}
		if widest < 0 {
			return nil, false
		}
		widths[widest]--
	}
	return widths, true
}

func indentOf(cell string) string { return cell[:len(cell)-len(strings.TrimLeft(cell, " "))] }

// wrapRow returns the lines of a row, each with all its cells.
func wrapRow(row []string, widths []int) (lines [][]string) {
	for i, cell := range row {
		parts := []string{cell}
		if utf8.RuneCountInString(cell) > widths[i] {
			parts = strings.Split(strings.TrimSuffix(hanging(indentOf(cell), cell, widths[i]), "\n"), "\n")
		}
		for j, part := range parts {
			if j == len(lines) {
				lines = append(lines, make([]string, len(row)))
			}
			lines[j][i] = part
		}
	}
	return lines
}

// printInTwoLines gives the cells of the widest column a line of their own, above the rest of their row.
func (t *table) printInTwoLines() error {
	const indent = "    "
	natural, _ := (&table{rows: t.rows}).columns()
	widest := slices.Index(natural, slices.Max(natural))
	rest := &table{width: t.width - len(indent)}
	for _, row := range t.rows {
		rest.rows = append(rest.rows, slices.Delete(slices.Clone(row), min(widest, len(row)), min(widest+1, len(row))))
	}
	widths, fits := rest.columns()
	if !fits {
		return t.printParagraphs()
	}
	var b strings.Builder
	for i, row := range t.rows {
		if widest < len(row) {
			b.WriteString(hanging(indentOf(row[widest]), row[widest], t.width))
		}
		for _, cells := range wrapRow(rest.rows[i], widths) {
			line := indent
			for column, cell := range cells {
				line += fmt.Sprintf("%-*s", widths[column]+columnGap, cell)
			}
			b.WriteString(strings.TrimRight(line, " ") + "\n")
		}
	}
	_, err := io.WriteString(t.out, b.String())
	return err
}

// printParagraphs gives the first cell of a row a line, and names the others below it.
func (t *table) printParagraphs() error {
	var head []string
	rows := t.rows
	if t.hasHead {
		head, rows = rows[0], rows[1:]
	}
	var b strings.Builder
	for _, row := range rows {
		var parts []string
		for i, cell := range row {
			if i > 0 && i < len(head) && cell != "" {
				cell = fmt.Sprintf("%s: %s", strings.ToLower(head[i]), cell)
			}
			parts = append(parts, cell)
		}
		b.WriteString(hanging(indentOf(row[0]), row[0], t.width))
		if rest := slices.DeleteFunc(parts[1:], func(part string) bool { return part == "" }); len(rest) > 0 {
			b.WriteString(hanging(indentOf(row[0])+"    ", strings.Join(rest, "; "), t.width))
		}
	}
	_, err := io.WriteString(t.out, b.String())
	return err
}
