package sim

import (
	"errors"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"
)

var (
	groupedDigits = regexp.MustCompile(`^[1-9]\d{0,2}([,.' \x{a0}\x{202f}]\d{3})+$`)
	zeroFraction  = regexp.MustCompile(`[.,]0+$`)
	nonDigits     = regexp.MustCompile(`\D`)
	slashDate     = regexp.MustCompile(`^(\d\d?)/(\d\d?)/(\d{4})( .*)$`)
)

// parseCount reads a token count as spreadsheets write it: 1234, 1234.0, 1.234E+03 or 1,234.
func parseCount(column, text string) (int, error) {
	if n, err := strconv.Atoi(text); err == nil {
		return n, nil
	}
	digits := text
	if !groupedDigits.MatchString(text) {
		digits = zeroFraction.ReplaceAllString(text, "")
	} else if strings.HasSuffix(text, ".000") && strings.Count(text, ".") == 1 {
		return 0, fmt.Errorf("column %s: %q is ambiguous; write it without decimals or a thousands separator", column, text)
	}
	if groupedDigits.MatchString(digits) {
		digits = nonDigits.ReplaceAllString(digits, "")
	}
	n, ok := wholeNumber(digits)
	if !ok {
		return 0, fmt.Errorf("column %s: %.40q is not a whole number of tokens; correct or delete the row", column, text)
	}
	return n, nil
}

func wholeNumber(text string) (int, bool) {
	f, err := strconv.ParseFloat(text, 64)
	return int(f), err == nil && f == math.Trunc(f) && math.Abs(f) <= math.MaxInt32
}

// counts reads the input and output tokens of a CSV row.
func counts(columns, fields []string) (Arrival, error) {
	in, inErr := parseCount(columns[1], fields[1])
	out, outErr := parseCount(columns[2], fields[2])
	return Arrival{Input: in, Output: out}, errors.Join(inErr, outErr)
}

// jsonCount is a token count in JSON: 12, or 12.0 or "12" as data frame exports have it.
type jsonCount int

// UnmarshalJSON implements json.Unmarshaler.
func (c *jsonCount) UnmarshalJSON(b []byte) error {
	if string(b) == "null" {
		return nil
	}
	n, ok := wholeNumber(strings.Trim(string(b), `"`))
	if !ok {
		return fmt.Errorf("%.40s is not a token count; allowed are whole numbers up to %d", b, tokensMax)
	}
	*c = jsonCount(n)
	return nil
}

// parseSeconds reads a number with a decimal point or a decimal comma.
func parseSeconds(column, text string) (time.Duration, error) {
	if strings.Contains(text, ",") && groupedDigits.MatchString(text) {
		return 0, fmt.Errorf("column %s: %.40q is ambiguous; use a decimal point and no thousands separator", column, text)
	}
	s, err := strconv.ParseFloat(strings.Replace(text, ",", ".", 1), 64)
	if err != nil {
		return 0, fmt.Errorf("column %s: %.40q is not a number of seconds such as 1234.5", column, text)
	}
	return seconds(column, s)
}

// timeLayouts are the accepted timestamp forms. time.Parse adds fractional seconds by itself.
var timeLayouts = func() (layouts []string) {
	for _, date := range []string{"2006-1-2 ", "2006-1-2T", "2006/1/2 ", "2.1.2006 ", "2 Jan 2006 ", "2-Jan-2006 ", "Jan 2, 2006 "} {
		for _, clock := range []string{"15:04:05", "15:04", "3:04:05 PM", "3:04 PM"} {
			for _, zone := range []string{"", "Z07:00", "Z0700", "Z07", " Z07:00", " Z0700", " UTC"} {
				layouts = append(layouts, date+clock+zone)
			}
		}
	}
	return layouts
}()

// timeParser reads the timestamps of one column. Without a zone they are UTC.
type timeParser struct {
	column string
	layout string // matched last, and tried first
	toISO  string // rewrites a match of slashDate; the first such date decides it
}

func (p *timeParser) parse(text string) (time.Time, error) {
	if t, err := time.Parse(p.layout, text); err == nil && text != "" {
		return t, nil
	}
	// Unix time from 2001 to 2286; the magnitude gives the unit.
	if f, err := strconv.ParseFloat(text, 64); err == nil {
		for _, perSecond := range []float64{1, 1e3, 1e6, 1e9} {
			if s := f / perSecond; s >= 1e9 && s < 1e10 {
				return time.UnixMicro(int64(math.Round(s * 1e6))), nil
			}
		}
	}
	iso, err := p.yearFirst(text)
	if err != nil {
		return time.Time{}, err
	}
	for _, layout := range timeLayouts {
		if t, err := time.Parse(layout, iso); err == nil {
			p.layout = layout
			return t, nil
		}
	}
	return time.Time{}, fmt.Errorf("column %s: %.40q is not a date and time; use YYYY-MM-DD HH:MM:SS or Unix time", p.column, text)
}

// yearFirst rewrites 31/01/2026 and 01/31/2026 as 2026-01-31, and leaves other text unchanged.
func (p *timeParser) yearFirst(text string) (string, error) {
	if m := slashDate.FindStringSubmatch(text); m != nil && p.toISO == "" {
		first, _ := strconv.Atoi(m[1]) // both are digits
		second, _ := strconv.Atoi(m[2])
		switch {
		case first > 12:
			p.toISO = "$3-$2-$1$4"
		case second > 12:
			p.toISO = "$3-$1-$2$4"
		default:
			return "", fmt.Errorf("column %s: %.40q is ambiguous, as day or month may come first; use YYYY-MM-DD", p.column, text)
		}
	}
	return slashDate.ReplaceAllString(text, p.toISO), nil
}
