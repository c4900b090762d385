package main

import (
	"encoding/json"
	"fmt"
	"io"

	"github.com/zeoraid/raidstorage/internal/plaintext"
)

// say writes a line for people. Whatever came from elsewhere is only text in it: it makes
// no further lines, and a terminal obeys nothing of it.
func say(w io.Writer, format string, args ...any) {
	fmt.Fprintln(w, plaintext.Line(fmt.Sprintf(format, args...))) // an output that cannot be written is nobody's to tell
}

// sayJSON writes v as a line for programs, with the exact text.
func sayJSON(w io.Writer, v any) {
	b, err := json.Marshal(v)
	if err != nil { // strings and numbers: it cannot be
		b = fmt.Appendf(nil, "%q", err.Error())
	}
	w.Write(append(plaintext.JSON(b), '\n')) // the same
}

// hint prints advice for the operator, unless text is empty.
func (e env) hint(text string) {
	if text != "" {
		say(e.stderr, "hint: %s", text)
	}
}
