package main

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/zeoraid/raidstorage/internal/plaintext"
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

// plural returns n with the matching form of its noun.
func plural(n int64, one, more string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprintf("%d %s", n, more)
}

func formatTime(t time.Time) string { return t.UTC().Format("2006-01-02 15:04:05 MST") }

func mib(n int64) float64 { return float64(n) / (1 << 20) }

// isTerminal reports whether w is a character device.
func isTerminal(w io.Writer) bool {
	f, ok := w.(*os.File)
	if !ok {
		return false
	}
	info, err := f.Stat()
	return err == nil && info.Mode()&os.ModeCharDevice != 0
}

// formatBytes formats a size with enough precision for small values.
func formatBytes(n int64) string {
	switch {
	case n < 1<<10:
		return plural(n, "byte", "bytes")
	case n < 1<<20:
		return fmt.Sprintf("%.1f KiB", float64(n)/(1<<10))
	}
	return fmt.Sprintf("%.1f MiB", mib(n))
}

// formatDuration formats d in its most significant unit.
func formatDuration(d time.Duration) string {
	const day = 24 * time.Hour
	switch {
	case d < 2*time.Minute:
		return fmt.Sprintf("%d s", max(0, d)/time.Second)
	case d < 2*time.Hour:
		return fmt.Sprintf("%d min", d/time.Minute)
	case d < 2*day:
		return fmt.Sprintf("%d h", d/time.Hour)
	}
	return fmt.Sprintf("%d days", d/day)
}
