package config

import (
	"slices"
	"strings"

	"tandem/internal/apikey"
)

// Credentials are the secret and the keys of a configuration. Some may be empty.
func Credentials(c Config) []string {
	values := slices.Concat([]string{c.Secret, FirstKey(c)}, c.APIKeys, c.UpstreamKeys)
	for _, v := range c.APIKeys {
		if k, err := apikey.ParseKey(v); err == nil {
			values = append(values, k.Secret)
		}
	}
	for _, v := range c.UpstreamKeys {
		_, key, _ := strings.Cut(v, "=")
		values = append(values, key)
	}
	return values
}

// WithoutCredentials returns an environment for another program. It lacks the variables of the
// settings that may hold a credential, and any other whose value is one of this node's: a config file
// can name such variables.
func WithoutCredentials(c Config, environ []string) []string {
	names := []string{"NODE_UPSTREAM", "TANDEM_INVITATION"} // a URL may have a password
	for _, o := range options() {
		if o.secret() {
			names = append(names, o.env())
		}
	}
	values := Credentials(c)
	kept := []string{} // nil would make a child inherit everything
	for _, variable := range environ {
		name, value, _ := strings.Cut(variable, "=")
		isCredential := len(trim(value)) >= apikey.MinKey && slices.Contains(values, trim(value))
		if !isCredential && !slices.Contains(names, strings.ToUpper(trim(name))) {
			kept = append(kept, variable)
		}
	}
	return kept
}
