package config

import (
	"errors"
	"regexp"
	"strings"
	"unicode"

	encoding "golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

var (
	// variable is ${NAME}, ${NAME:-default}, or $NAME in capitals as a whole value or part of a
	// path, address or key. Other dollar signs are text, as in generated passwords.
	variable = regexp.MustCompile(`\$\{([A-Za-z_]\w*)(?::?-([^{}]*))?\}|(^|[=/:,])\$([A-Z_][A-Z0-9_]*)($|[/:,])`)
	// foreignVariable is one in a syntax that is never expanded: a shell's other forms, Windows', a template's.
	foreignVariable = regexp.MustCompile(`\$\{[A-Za-z_]\w*(:?[-?+=].*)?\}|(^|=)(\$\(.+\)|%[A-Z_]+%|\{\{.+\}\})($|[/\\:])|^(%\w+%|\$env:\w+)\\`)
	quoted          = regexp.MustCompile(`^["'“„‘].*["'”“’]$`)
	quotedWord      = regexp.MustCompile(`^("[^"]*"|'[^']*'|[“„‘].*[”“’])$`)
)

// expand replaces the variables in a value of the config file. It leaves those that are unset or
// empty, which checkText then refuses: an empty key must not open the API.
func expand(value string, env map[string]string) string {
	return variable.ReplaceAllStringFunc(value, func(match string) string {
		m := variable.FindStringSubmatch(match)
		switch v := trim(env[m[1]+m[4]]); {
		case v != "":
			return m[3] + v + m[5]
		case m[2] != "":
			return m[2]
		}
		return match
	})
}

// trim removes what editors and copying leave around a value: spaces, line ends, a byte order
// mark and other invisible characters.
func trim(value string) string {
	return strings.TrimFunc(value, func(r rune) bool { return unicode.IsSpace(r) || unicode.Is(unicode.Cf, r) })
}

var (
	errQuotes  = errors.New("has quotes that would become part of the value; remove them")
	errControl = errors.New("has a line break or another control character; a backslash makes one between double quotes in YAML, but not between single quotes")
)

// checkText refuses what no setting means literally.
func checkText(value string) error {
	switch {
	case strings.ContainsAny(value, "$%{") && (variable.MatchString(value) || foreignVariable.MatchString(value)):
		return errors.New("has a variable that was not expanded; the config file expands ${NAME} if NAME is set")
	case quoted.MatchString(value):
		return errQuotes
	case strings.ContainsFunc(value, unicode.IsControl):
		return errControl
	}
	return nil
}

// checkCommand is checkText for a shell command, whose shell expands variables and removes quotes.
// One pair around everything would make it the name of a program.
func checkCommand(value string) error {
	switch {
	case quotedWord.MatchString(value):
		return errQuotes
	case strings.ContainsFunc(value, unicode.IsControl):
		return errControl
	}
	return nil
}

// FileValue is the value in a file that holds one, such as a secret. Windows editors and
// PowerShell write a byte order mark or UTF-16.
func FileValue(data []byte) string { return trim(decodeText(data)) }

func decodeText(data []byte) string {
	if text, _, err := transform.Bytes(encoding.BOMOverride(transform.Nop), data); err == nil {
		return string(text)
	}
	return string(data)
}
