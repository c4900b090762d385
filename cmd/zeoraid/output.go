package main

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/internal/text/present"
)

// printLine prints one line of text. It escapes control characters, so that untrusted text can
// neither add lines nor control the terminal.
func printLine(w io.Writer, format string, args ...any) {
	fmt.Fprintln(w, plaintext.Line(fmt.Sprintf(format, args...))) // a write error cannot be reported
}

// writeJSON prints v as one line of JSON, which preserves text exactly.
func writeJSON(w io.Writer, v any) {
	b, err := json.Marshal(v)
	if err != nil { // cannot happen for strings and numbers
		b = fmt.Appendf(nil, "%q", err.Error())
	}
	w.Write(append(plaintext.JSON(b), '\n')) // a write error cannot be reported
}

// printHint prints advice for the operator, unless text is empty.
func (e env) printHint(text string) {
	if text != "" {
		printLine(e.stderr, "hint: %s", text)
	}
}

func (e env) printJSON(v any) { writeJSON(e.stdout, v) }

func plural(n int64, one, many string) string { return present.Count(n, one, many) }

func formatTime(t time.Time) string { return t.UTC().Format("2006-01-02 15:04:05 MST") }

// isTerminal reports whether w is a character device.
func isTerminal(w io.Writer) bool {
	f, ok := underlying(w).(*os.File)
	if !ok {
		return false
	}
	info, err := f.Stat()
	return err == nil && info.Mode()&os.ModeCharDevice != 0
}
