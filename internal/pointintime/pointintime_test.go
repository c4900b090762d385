package pointintime

import (
	"strings"
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/zeoraid/raidstorage/storage"
)

// berlinNow returns a time at which the local date differs from the date in UTC.
func berlinNow(t *testing.T) time.Time {
	t.Helper()
	zone, err := time.LoadLocation("Europe/Berlin")
	if err != nil {
		t.Fatal(err)
	}
	return time.Date(2026, 7, 2, 0, 30, 0, 0, zone)
}

func TestParse(t *testing.T) {
	t.Parallel()
	now := berlinNow(t)
	for want, texts := range map[string][]string{
		"2026-07-01T22:30:00Z":    {"now", "0:30", "00:30:00", "22:30 UTC", "22:30Z", "00:30+02:00", "0s"},
		"2026-07-01T21:00:00Z":    {"90m", "-1h30m", "1.5h ago", "90 minutes ago", "1 hour 30 min ago", "yesterday 23:00", "2026-07-01  23:00"},
		"2026-06-24T22:30:00Z":    {"7d", "1 week ago", "7 days ago"},
		"2026-01-05T09:42:07.25Z": {"2026-01-05T09:42:07.25Z", "2026-01-05 10:42:07.25", "2026-01-05t04:42:07.25-0500", "2026-01-05 10:42:07.25 +01"},
		"2026-01-04T23:00:00Z":    {"2026-01-05"},
		"2025-10-26T00:30:00Z":    {"2025-10-26T02:30:00+02:00"},
		"2025-10-26T02:00:00Z":    {"2025-10-26 03:00"},
		"2026-03-29T00:59:00Z":    {"2026-03-29 01:59"},
	} {
		moment, _ := time.Parse(time.RFC3339, want)
		tid := storage.TIDFromTime(moment)
		for _, text := range append(texts, tid.String(), "0x"+tid.String()[1:]) {
			if got, err := ParsePast(text, now); got != tid || err != nil {
				t.Errorf("%q: got %v, %v; want %s", text, got.Time(), err, want)
			}
		}
	}
}

func TestRejected(t *testing.T) {
	t.Parallel()
	now := berlinNow(t)
	for want, texts := range map[string][]string{
		"expected a time": {"", "7", "0930", "25:00", "5ms", "3 months ago", "ago", "-", "01/02/2026", "2026-02-30", "yesterday", "0000000000000000",
			"2026033100000000", "0xffffffffffffffff", "2026-03-31 10:00 CET", "99999999999999999999d"},
		"outside the range": {"1800-01-01", "9999-01-01"},
		"in the future":     {"23:50", "2027-01-01"},
		"occurs twice when the clocks change; use 2025-10-26T02:30:00+02:00 or 2025-10-26T02:30:00+01:00": {"2025-10-26 02:30"},
		"is skipped when the clocks change; use 2026-03-29T02:30:00+01:00 or 2026-03-29T02:30:00+02:00":   {"2026-03-29 02:30"},
	} {
		for _, text := range texts {
			if got, err := ParsePast(text, now); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%q: got %v, %v; want an error with %q", text, got.Time(), err, want)
			}
		}
	}
}

func TestFormatCanBeParsed(t *testing.T) {
	t.Parallel()
	now := berlinNow(t)
	tid := storage.TIDFromTime(now)
	for _, zone := range []*time.Location{time.UTC, now.Location()} {
		if got, err := Parse(Format(tid, zone), now); got != tid || err != nil {
			t.Errorf("%s: got %v, %v; want %v", Format(tid, zone), got, err, tid)
		}
	}
}

func TestParseHorizonKeepsMoreHistoryInDoubt(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"2025-10-26 02:30": "2025-10-26 00:30:00 UTC", "2026-03-29 02:30": "2026-03-29 00:30:00 UTC",
		"7d": "2026-06-24 22:30:00 UTC", "07d": "1900-01-01 00:00:00 UTC",
	} {
		if got, err := ParseHorizon(text, berlinNow(t)); err != nil || Format(got, time.UTC) != want {
			t.Errorf("%q: got %v, %v; want %s", text, got.Time(), err, want)
		}
	}
}
