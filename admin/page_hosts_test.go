package admin_test

import (
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// clusterClients has one client on the leader, one behind a proxy, and three on host two.
type clusterClients struct {
	admin.ZEOServer
	answer chan struct{}
}

func (clusterClients) Status() map[string]zeoserver.Status {
	return map[string]zeoserver.Status{"main": {Connections: 1}}
}

func (z clusterClients) Clients() (all []zeoserver.Client) {
	<-z.answer
	for _, host := range []string{"", "proxy", "two", "two", "two"} {
		all = append(all, zeoserver.Client{Storage: "main", Host: host})
	}
	return all
}

func overviewText(t *testing.T, s *admin.Server) string {
	return strings.Join(strings.Fields(regexp.MustCompile(`<[^>]*>`).ReplaceAllString(responseTo(t, s, "/"), " ")), " ")
}

func TestPageShowsAllHostsAndClientsWithoutWaitingForASilentHost(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		zeo := clusterClients{answer: make(chan struct{}, 1)}
		defer close(zeo.answer)
		s := topology{hosts: "one two three", backends: "one two", neverLead: "three", zeo: zeo}.leader(t)
		zeo.answer <- struct{}{} // only once
		want := regexp.MustCompile(`Healthy .* one leader disk-one in sync Clients 2 two standby disk-two in sync Clients 3 three witness No backend Clients 0 Mirror main: optimal .* Clients 5 `)
		for range 2 {
			start := time.Now()
			if text := overviewText(t, s); !want.MatchString(text) || time.Since(start) > 100*time.Millisecond {
				t.Errorf("after %v, the page is: %s", time.Since(start), text)
			}
		}
	})
}

func TestAdviceForALostHostIsToStartIt(t *testing.T) {
	t.Parallel()
	s := topology{hosts: "one two three", backends: "one two", down: "two", failed: "two"}.leader(t)
	text := overviewText(t, s)
	if !strings.HasPrefix(text, "Host two is down") || !strings.Contains(text, "two unreachable Start host two") || strings.Contains(text, "its disk") || strings.Contains(text, "disk-two is down") {
		t.Errorf("the page is: %s", text)
	}
	if hint := s.Status().Mirrors[0].Backends[1].Hint; !strings.HasPrefix(hint, "start host two") {
		t.Errorf("the hint is %q", hint)
	}
}
