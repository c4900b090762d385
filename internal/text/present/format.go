// Package present decides how numbers, states and progress are shown, so that the web page and the
// commands agree. Sizes are formatted by [plaintext.Size], which warnings use too.
package present

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/text/plaintext"
)

// Form returns the form of a word that agrees with n.
func Form[N int | int64](n N, one, many string) string {
	if n == 1 {
		return one
	}
	return many
}

// Count returns n with the matching form of its noun. The one-line status depends on the format.
func Count[N int | int64](n N, one, many string) string {
	return fmt.Sprintf("%d %s", n, Form(n, one, many))
}

// Duration formats d in its most significant unit. The one-line status depends on the format.
func Duration(d time.Duration) string {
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

// Rate formats a number of events per second.
func Rate(perSecond float64) string {
	switch {
	case perSecond == 0, perSecond >= 100:
		return fmt.Sprintf("%.0f", perSecond)
	case perSecond < 1:
		return fmt.Sprintf("%.2f", perSecond)
	}
	return fmt.Sprintf("%.1f", perSecond)
}

// Throughput formats the rate at which bytes were transferred.
func Throughput(bytes int64, took time.Duration) string {
	return plaintext.Size(int64(float64(bytes)/max(took, time.Millisecond).Seconds())) + "/s"
}

// OID converts the 16 hex digits of an oid to the form that ZODB prints, such as 0x1a2b.
func OID(digits string) string { return "0x" + cmp.Or(strings.TrimLeft(digits, "0"), "0") }
