package config

import (
	"errors"
	"regexp"
	"strings"
)

// looksSecret reports whether the value of a key or define may hold a secret, judging by its
// lowercase name or by a URL with credentials.
func looksSecret(name, value string) bool {
	return regexp.MustCompile(`secret|passw|token`).MatchString(name) && !strings.HasSuffix(name, "file") ||
		strings.Contains(value, "://") && strings.Contains(value, "@")
}

// hideSecret replaces the error of a substitution in value if it could repeat a part of a secret. A
// value that consists of one bracketed reference is not the secret itself.
func hideSecret(name, value string, err error) error {
	if !looksSecret(name, value) || regexp.MustCompile(`^\$(\(\w+\)|\{\w+\})$`).MatchString(value) {
		return err
	}
	return errors.New(`a "$" in the value starts no known variable; write "$$" for a dollar sign`)
}
