package pointintime

import (
	"fmt"
	"math/rand/v2"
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
		"2026-07-01T21:00:00Z":    {"90m", "1H30M", "90 MIN AGO", "2026-07-01-21", "2026-07-01-21-00", "2026-07-01-21-00-00", "-1h30m", "1.5h ago", "90 minutes ago", "1 hour 30 min ago", "yesterday 23:00", "2026-07-01  23:00"},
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
		"expected a time": {"", "7", "0930", "25:00", "5ms", "5 ms", "3Ms", "+5m", "()", "10:00 (11:00)", "2026-03-31-25", "ago", "-", "01/02/2026", "2026-02-30", "yesterday", "0000000000000000",
			"2026033100000000", "0xffffffffffffffff", "2026-03-31 10:00 CET", "99999999999999999999d"},
		"M can mean minutes or months; write 3m or 3min for minutes, or 90d": {"3M", "3 M ago", "-3M", "3M AGO", "3M2d", "1d3M", "(3M)"},
		"write days, such as 90d":           {"3 months ago", "3mo"},
		"give only the id or only the time": {"040c5ea0b1d2e3f4 (2026-03-31 10:00:00 UTC)"},
		"outside the range":                 {"1800-01-01", "9999-01-01"},
		"in the future":                     {"23:50", "2027-01-01"},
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

func TestEveryPrintedTimeSelectsItsTransaction(t *testing.T) {
	t.Parallel()
	now := berlinNow(t)
	zones := []*time.Location{time.UTC, now.Location(), posixZone("NST3:30NDT,M3.2.0,M11.1.0"), time.FixedZone("", 3723)}
	random := rand.New(rand.NewPCG(1, 2))
	for i := range 400 {
		at := now.Add(time.Duration(random.Int64N(int64(5*8760*time.Hour))) - 4*8760*time.Hour) // some are in the future
		if i%4 == 0 && at.Before(now) {
			at = at.Truncate(time.Second)
		}
		tid, zone := storage.TIDFromTime(at), zones[random.IntN(len(zones))]
		rfc := Time(tid).Format(time.RFC3339Nano)
		for _, text := range []string{
			Format(tid, zone), Describe(tid, zone), "(" + Format(tid, zone) + ")", fmt.Sprintf("%s (%v)", Format(tid, zone), tid),
			rfc, fmt.Sprintf("%s (tid %v)", rfc, tid), tid.Time().Format(time.RFC3339Nano), fmt.Sprint(uint64(tid)), fmt.Sprint(tid, "  ", Format(tid, zone)),
			fmt.Sprintf("%v (%s UTC)", tid, tid.Time().Format(time.DateTime)), // as earlier releases print it
		} {
			for _, parse := range []func(string, time.Time) (storage.TID, error){ParsePast, ParseHorizon} {
				if got, err := parse(text, now); got != tid || err != nil {
					t.Fatalf("%s: got %v, %v; want %v", text, got, err, tid)
				}
			}
		}
	}
}

func TestPOSIXRulesAgreeWithNamedZones(t *testing.T) {
	t.Parallel()
	for rule, name := range map[string]string{
		"CET-1CEST,M3.5.0,M10.5.0/3": "Europe/Berlin", "AEST-10AEDT,M10.1.0,M4.1.0/3": "Australia/Sydney",
		"<+0545>-5:45": "Asia/Kathmandu", "JST-9": "Asia/Tokyo", "UTC0": "UTC",
	} {
		named, err := time.LoadLocation(name)
		zone := posixZone(rule)
		if err != nil || zone == nil {
			t.Fatalf("%s: %v, %v", rule, zone, err)
		}
		for at := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC); at.Year() == 2026; at = at.Add(time.Hour) {
			if got, want := at.In(zone).Format(time.RFC3339), at.In(named).Format(time.RFC3339); got != want {
				t.Fatalf("%s: got %s, want %s", rule, got, want)
			}
		}
	}
	for _, rule := range []string{"CEST", "Europe/Berlinn", "Etc/GMT+15", "GMT+0100", "+02:00", "CET-1CEST,M3.5.0", "CET-1CEST,M13.5.0,M10.5.0"} {
		if posixZone(rule) != nil {
			t.Errorf("%s is accepted", rule)
		}
	}
}

func TestPackTimeThatIsBothDaysAndATIDIsRefused(t *testing.T) {
	t.Parallel()
	if got, err := ParseHorizon("07d", berlinNow(t)); err == nil || !strings.Contains(err.Error(), "write 7d") {
		t.Errorf("got %v, %v", got, err)
	}
}

func TestParseHorizonKeepsMoreHistoryInDoubt(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"2025-10-26 02:30": "2025-10-26 00:30:00 UTC", "2026-03-29 02:30": "2026-03-29 00:30:00 UTC",
		"7d": "2026-06-24 22:30:00 UTC", "0x7d": "1900-01-01 00:00:00.000001747 UTC",
	} {
		if got, err := ParseHorizon(text, berlinNow(t)); err != nil || Format(got, time.UTC) != want {
			t.Errorf("%q: got %v, %v; want %s", text, got.Time(), err, want)
		}
	}
}
