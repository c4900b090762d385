package hostaddr

import (
	"context"
	"net"
	"net/netip"
	"testing"
)

func TestDialFollowsLookupsAndOutlastsTheirFailure(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	_, port, _ := net.SplitHostPort(l.Addr().String())
	var c Cache
	for _, step := range []struct {
		name     string
		answer   []string
		connects bool
	}{
		{"first lookup", []string{"127.0.0.1"}, true},
		{"outage", nil, true},
		{"host moved", []string{"127.0.0.2"}, false},
		{"only the second address works", []string{"127.0.0.2", "::ffff:127.0.0.1"}, true},
	} {
		c.Refresh(t.Context(), func(context.Context, string, string) (all []netip.Addr, err error) {
			for _, text := range step.answer {
				all = append(all, netip.MustParseAddr(text))
			}
			if all == nil {
				err = &net.DNSError{IsNotFound: true}
			}
			return all, err
		}, "one.invalid")
		conn, err := c.Dial(t.Context(), "tcp", "one.invalid:"+port)
		if err == nil {
			conn.Close()
		}
		if (err == nil) != step.connects || c.Failed("one.invalid") != (step.answer == nil) {
			t.Errorf("%s: Dial returned %v, and Failed %v", step.name, err, c.Failed("one.invalid"))
		}
	}
}
