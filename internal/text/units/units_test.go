package units

import (
	"errors"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/text/plaintext"
)

func TestDurations(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]time.Duration{
		"15m": 15 * time.Minute, "15 MIN": 15 * time.Minute, "1H30M": 90 * time.Minute, "1M30S": 90 * time.Second, "010s": 10 * time.Second,
		"1 hour 30 minutes": 90 * time.Minute, "1.5d": 36 * time.Hour, "2\u00a0weeks": 14 * day, "500 ms": time.Second / 2, "010.5s": 10500 * time.Millisecond,
	} {
		if got, err := ParseDuration(text); got != want || err != nil {
			t.Errorf("%q: got %v, %v; want %v", text, got, err, want)
		}
	}
	for text, ambiguous := range map[string]bool{
		"3M": true, "1.5 M": true, "3M12h": true, "1w3M": true, "3mo": true, "6 Months": true, "1y": true,
		"": false, "3": false, "m": false, "-3m": false, "1,5h": false, "1h30": false, "3x": false, "999999w": false,
	} {
		if got, err := ParseDuration(text); err == nil || errors.Is(err, ErrAmbiguous) != ambiguous {
			t.Errorf("%q: got %v, %v", text, got, err)
		}
	}
}

func TestSizes(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]int64{ // -1 if refused
		"0": 0, "010": 10, "1 byte": 1, "1 GiB": 1 << 30, "1gb": 1 << 30, "1.5 KiB": 1536, "2T": 2 << 40, "0.0 MiB": 0,
		"": -1, "MB": -1, "-1MB": -1, "1,5GB": -1, "1.000": -1, "0.0001KB": -1, "8 EiB": -1, "1 iB": -1,
	} {
		if got, err := ParseSize(text); (err != nil) != (want < 0) || err == nil && got != want {
			t.Errorf("%q: got %d, %v; want %d", text, got, err, want)
		}
	}
}

func TestPrintedDurationsAndSizesAreAccepted(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 2))
	for range 500 {
		n := random.Int64N(1 << random.IntN(62))
		if got, err := ParseDuration(time.Duration(n).String()); got != time.Duration(n) || err != nil {
			t.Errorf("%v: got %v, %v", time.Duration(n), got, err)
		}
		if _, err := ParseSize(plaintext.Size(n)); err != nil {
			t.Errorf("%s: %v", plaintext.Size(n), err)
		}
	}
}
