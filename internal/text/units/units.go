// Package units parses the durations and sizes that operators type. It accepts every form that the
// commands and the manual print, and refuses a unit that has more than one common meaning.
package units

import (
	"errors"
	"fmt"
	"math/big"
	"regexp"
	"strings"
	"time"
)

// ErrAmbiguous matches the errors for a unit with several meanings. Their text shows what to write instead.
var ErrAmbiguous = errors.New("ambiguous unit")

const (
	day    = 24 * time.Hour
	number = `(\d+\.?\d*|\.\d+)`
)

// ParseDuration parses a sequence of numbers with units, such as 90s, 1h30m, 1.5 h or "2 days". Units
// ignore case, except that M is ambiguous unless hours precede it or seconds follow it: systemd,
// nginx and Grafana read it as months.
func ParseDuration(text string) (time.Duration, error) {
	const term = number + ` ?(\pL+) ?`
	errSyntax := errors.New("expected a duration with a unit, such as 10s, 5m, 1h30m or 7d")
	text = strings.TrimPrefix(singleSpaces(text), "+")
	if !regexp.MustCompile(`^(?:` + term + `)+$`).MatchString(text) {
		return 0, errSyntax
	}
	terms := regexp.MustCompile(term).FindAllStringSubmatch(text, -1)
	unit := func(i int) time.Duration {
		if i < 0 || i == len(terms) {
			return 0
		}
		return durationUnit(terms[i][2])
	}
	total := new(big.Int)
	for i, t := range terms {
		n, name := t[1], t[2]
		switch days := calendarDays(name); {
		case name == "M" && unit(i-1) != time.Hour && unit(i+1) != time.Second:
			return 0, fmt.Errorf("%w: M can mean minutes or months; write %.20sm or %.20[2]smin for minutes, or %.20sd for months of 30 days",
				ErrAmbiguous, n, multiply(n, 30).String())
		case days != 0:
			return 0, fmt.Errorf("%w: months and years vary in length; write days, such as %.20sd",
				ErrAmbiguous, multiply(n, days).String())
		case unit(i) == 0:
			return 0, errSyntax
		}
		total.Add(total, multiply(n, int64(unit(i))))
	}
	if !total.IsInt64() {
		return 0, errSyntax
	}
	return time.Duration(total.Int64()), nil
}

// durationUnit returns the length of a unit, or 0 if it is unknown.
func durationUnit(name string) time.Duration {
	switch strings.ToLower(name) {
	case "ns":
		return time.Nanosecond
	case "us", "\u00b5s", "\u03bcs":
		return time.Microsecond
	case "ms", "millisecond", "milliseconds":
		return time.Millisecond
	case "s", "sec", "secs", "second", "seconds":
		return time.Second
	case "m", "min", "mins", "minute", "minutes":
		return time.Minute
	case "h", "hs", "hr", "hrs", "hour", "hours":
		return time.Hour
	case "d", "ds", "day", "days":
		return day
	case "w", "ws", "week", "weeks":
		return 7 * day
	}
	return 0
}

// calendarDays returns the usual number of days of a month or a year, and 0 for other units.
func calendarDays(name string) int64 {
	switch strings.TrimSuffix(strings.ToLower(name), "s") {
	case "mo", "mon", "mth", "month":
		return 30
	case "y", "yr", "year":
		return 365
	}
	return 0
}

// ParseSize parses a number of bytes, such as 4096, "950 bytes", 20MB or "1.5 GiB". As in ZConfig,
// units ignore case, and all of them are powers of 1024.
func ParseSize(text string) (int64, error) {
	m := regexp.MustCompile(`^\+?` + number + ` ?(?:([kmgtpe])(?:i?b)?|b|bytes?)?$`).FindStringSubmatch(strings.ToLower(singleSpaces(text)))
	if m != nil {
		unit := int64(1)
		if m[2] != "" {
			unit <<= 10 * (1 + strings.Index("kmgtpe", m[2]))
		}
		// A fraction of a byte must not become 0, which often removes a limit. A fraction without a
		// multiple, such as 1.000, is more likely a group of digits.
		n, fraction := multiply(m[1], unit), strings.Contains(m[1], ".")
		if n.IsInt64() && (n.Sign() > 0 || strings.Trim(m[1], "0.") == "") && (unit > 1 || !fraction) {
			return n.Int64(), nil
		}
	}
	return 0, errors.New("expected a size such as 500KB, 20MB or 1.5GiB")
}

// CutPerSecond returns the size in a rate such as 20MB/s or 20MB. It refuses a rate such as 100Mb/s,
// which conventionally counts bits.
func CutPerSecond(text string) (string, error) {
	if regexp.MustCompile(`[KMGT]i?b/s$|(?i:bps|bits?(/s)?)$`).MatchString(text) {
		return "", fmt.Errorf("%w: the rate can be in bits or in bytes; write bytes per second, such as 12MB/s for 100 Mbit/s", ErrAmbiguous)
	}
	return strings.TrimSuffix(strings.TrimSuffix(text, "/s"), "/S"), nil
}

// multiply returns the product of a decimal number and unit, rounded down.
func multiply(decimal string, unit int64) *big.Int {
	r, ok := new(big.Rat).SetString(decimal)
	if !ok { // too many digits
		return new(big.Int).Lsh(big.NewInt(1), 64)
	}
	n := new(big.Int).Mul(r.Num(), big.NewInt(unit))
	return n.Quo(n, r.Denom())
}

func singleSpaces(text string) string { return strings.Join(strings.Fields(text), " ") }
