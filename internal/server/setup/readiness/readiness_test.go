package readiness

import (
	"crypto/x509"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestExpiryIsAnnouncedInTime(t *testing.T) {
	now := time.Now()
	days := func(bounds ...float64) (all []*x509.Certificate) {
		at := func(d float64) time.Time { return now.Add(time.Duration(d * float64(24*time.Hour))) }
		for i := 0; i < len(bounds); i += 2 {
			all = append(all, &x509.Certificate{NotBefore: at(bounds[i]), NotAfter: at(bounds[i+1])})
		}
		return all
	}
	for name, c := range map[string]struct {
		files Credentials
		want  string
	}{
		"before the usual renewal": {Credentials{chain: days(-60, 30)}, "<nil>"},
		"in three weeks":           {Credentials{chain: days(-70, 20)}, "expires on"},
		"45 days, due":             {Credentials{chain: days(-31, 14)}, "<nil>"},
		"45 days, overdue":         {Credentials{chain: days(-35, 10)}, "expires on"},
		"160 hours, due":           {Credentials{chain: days(-4.5, 2.2)}, "<nil>"},
		"160 hours, overdue":       {Credentials{chain: days(-5.7, 1)}, "expires on"},
		"intermediate":             {Credentials{chain: days(-1, 90, -900, -1)}, "expired on"},
		"not yet valid":            {Credentials{chain: days(1, 90)}, "not valid before"},
		"renewed daily":            {Credentials{chain: days(-0.7, 0.3)}, "<nil>"},
		"daily renewal missed":     {Credentials{chain: days(-0.9, 0.1)}, "expires on"},
		"retired CA in a bundle":   {Credentials{authorities: days(-9, 900, -900, -1)}, "<nil>"},
		"last CA":                  {Credentials{authorities: days(-900, 9, -900, -1)}, "expires on"},
	} {
		if got := fmt.Sprint(c.files.CheckDates(now)); !strings.Contains(got, c.want) {
			t.Errorf("%s: %s; want %s", name, got, c.want)
		}
	}
}

func TestBucketsGetFewRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var b Bucket
		hour := func(key string) (requests int, err error) {
			for range 3600 {
				err = b.Check(key, func() error {
					if requests++; key == "wrong" {
						return fmt.Errorf("request %d", requests)
					}
					return nil
				})
				time.Sleep(time.Second)
			}
			return requests, err
		}
		if n, err := hour("wrong"); n > 70 || fmt.Sprint(err) != "request 1" {
			t.Errorf("an outage: %d requests, %v", n, err)
		}
		if err := b.Check("other", func() error { return nil }); err != nil {
			t.Errorf("right after a correction: %v", err)
		}
		if n, err := hour("right"); n != 4 || err != nil {
			t.Errorf("a healthy bucket: %d requests, %v", n, err)
		}
	})
}
