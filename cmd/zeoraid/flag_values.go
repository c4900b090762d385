package main

import (
	"errors"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage"
)

// maxRate is the highest rate that a flag accepts, in bytes per second.
const maxRate = math.MaxInt64

// rateFlag returns a flag function that stores a rate, such as 20MB or 1.5GiB/s, in bytes per second. Units are
// powers of 1024, as in the configuration file. A number without a unit is multiplied by bare.
func rateFlag(into *int64, bare int64) func(string) error {
	return func(text string) error {
		if n, err := strconv.ParseInt(text, 0, 64); err == nil && n >= 0 && n <= maxRate/bare {
			*into = n * bare
			return nil
		}
		text = strings.TrimSuffix(strings.ToLower(text), "/s")
		number := strings.TrimRight(text, "kmgtib")
		unit := map[string]int64{
			"": bare, "b": 1,
			"k": 1 << 10, "kb": 1 << 10, "kib": 1 << 10,
			"m": 1 << 20, "mb": 1 << 20, "mib": 1 << 20,
			"g": 1 << 30, "gb": 1 << 30, "gib": 1 << 30,
			"t": 1 << 40, "tb": 1 << 40, "tib": 1 << 40,
		}[text[len(number):]]
		n, err := strconv.ParseFloat(strings.TrimSpace(number), 64)
		rate := n * float64(unit)
		// A fraction of a byte must not be rounded to 0, which removes the limit.
		if err != nil || unit == 0 || !(rate == 0 || 1 <= rate && rate < maxRate) {
			return errors.New("expected a rate of 0 or more, with a unit such as 500KB, 20MB or 1GB")
		}
		*into = int64(rate)
		return nil
	}
}

// parsePoint parses a point in time: a transaction id, or an ISO 8601 date with an optional time and zone. The
// default zone is local.
func parsePoint(text string, local *time.Location) (raidstorage.TID, error) {
	text = strings.TrimSpace(text)
	digits := strings.TrimPrefix(text, "0x")
	// Actual tids start with 0 until the year 2400; a compact timestamp of 16 digits does not.
	if tid, err := raidstorage.ParseTID(digits); err == nil && tid != 0 && (digits != text || digits[0] == '0') {
		return tid, nil
	}
	text = strings.Replace(strings.ToUpper(text), " UTC", "Z", 1) // as this program prints times
	for _, clock := range []string{"", "T15:04", "T15:04:05", " 15:04", " 15:04:05"} {
		for _, zone := range []string{"", "Z07:00", "Z0700", " Z07:00", " Z0700"} {
			t, err := time.ParseInLocation(time.DateOnly+clock+zone, text, local)
			if tid := raidstorage.TIDFromTime(t); err == nil && tid != 0 { // 0 would mean that no time was given
				return tid, nil
			}
		}
	}
	return 0, errors.New(`expected a time such as 2026-03-31, "2026-03-31 14:30" or 2026-03-31T14:30:00Z, or a transaction id`)
}
