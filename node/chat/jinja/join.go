package jinja

import "strings"

// Join concatenates texts and keeps track of their foreign bytes.
func Join(texts []Text) Text {
	var b strings.Builder
	var foreign []Span
	for _, t := range texts {
		for _, sp := range t.foreign {
			start, end := b.Len()+sp.Start, b.Len()+sp.End
			if n := len(foreign); n > 0 && foreign[n-1].End == start {
				foreign[n-1].End = end
			} else {
				foreign = append(foreign, Span{start, end})
			}
		}
		b.WriteString(t.s)
	}
	return Text{s: b.String(), foreign: foreign}
}
