package zeoserver_test

import (
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/access/hostkey"
	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// audited checks all audit lines. Each pattern describes the attributes of one.
func (s *server) audited(t *testing.T, patterns ...string) {
	t.Helper()
	lines := regexp.MustCompile(`msg=audit (.*)`).FindAllStringSubmatch(s.log.String(), -1)
	if len(lines) != len(patterns) {
		t.Fatalf("want %d audit lines:\n%s", len(patterns), s.log)
	}
	for i, pattern := range patterns {
		if !regexp.MustCompile("^" + pattern + "$").MatchString(lines[i][1]) {
			t.Errorf("got  %s\nwant %s", lines[i][1], pattern)
		}
	}
}

func TestUndosDeletionsAndPacksAreAudited(t *testing.T) {
	t.Parallel()
	s := serveCertified(t, zeoserver.Config{})
	c := s.connect(t)
	first := c.commit(write{0, 0, "root"}, write{1, 0, "garbage"})
	second := c.commit(write{0, first, "changed"})
	c.tpcBegin(1)
	c.queue("undoa", zeowire.UndoID(second), number(1))
	c.queue("deleteObject", oid(1), tid(first), number(1))
	c.must("vote", number(1))
	c.must("tpc_finish", number(1))
	c.call("pack", zeowire.Float(float64(time.Now().Unix()+1))) // fails, because the records are not pickles
	who := " from=" + c.nc.LocalAddr().String() + " certificate=app storage=1 "
	s.audited(t, "action=undo"+who+"outcome=succeeded transactions=1 tids="+second.String(), "action=delete"+who+"outcome=succeeded objects=1",
		"action=pack"+who+`outcome=started to=\w{16} to_time=\S+`, "action=pack"+who+`outcome=failed to=.* err=.+`)
}

func TestProxyCannotHideBehindItsClient(t *testing.T) {
	t.Parallel()
	s := serveCertified(t, zeoserver.Config{})
	c, _ := s.gateway(t, false, true)
	c.must(gatewayproto.MethodOrigin, gatewayproto.Encode(gatewayproto.Origin{Caller: gatewayproto.Caller{From: "127.0.0.9:1", Certificate: "other"}}))
	c.must("pack", zeowire.Float(1))
	line := "action=pack from=127.0.0.9:1 certificate=app via=" + c.nc.LocalAddr().String() + " storage=1 outcome="
	s.audited(t, line+"started .*", line+"succeeded .*")
}

func TestReconnectionsDoNotHideARefusedPack(t *testing.T) {
	t.Parallel()
	s := serveCertified(t, zeoserver.Config{})
	c := s.as(t, "report", hostkey.Limit{ReadOnly: true}).dial(t, zeowire.Pickle)
	for range 20 {
		c.fails(zeowire.ClassReadOnly, "register", text("1"), zeowire.Bool(false))
	}
	c.must("register", text("1"), zeowire.Bool(true))
	c.fails(zeowire.ClassReadOnly, "pack", zeowire.Float(1))
	if !strings.Contains(s.log.String(), "action=pack") {
		t.Errorf("the pack was not logged:\n%s", s.log)
	}
}

func TestRefusalsAreAuditedAtABoundedRate(t *testing.T) {
	t.Parallel()
	var seconds atomic.Int64
	s := serveCertified(t, zeoserver.Config{Clock: func() time.Time { return time.Unix(seconds.Load(), 0) }})
	refuse := func(name string, times int) {
		c := s.as(t, name, hostkey.Limit{ReadOnly: true}).dial(t, zeowire.Pickle)
		for range times {
			c.fails(zeowire.ClassReadOnly, "register", text("1"), zeowire.Bool(false))
		}
	}
	refuse("noisy", 100)
	refuse("quiet", 1)
	seconds.Add(60)
	refuse("noisy", 1)
	line := `action=register from=127.0.0.1:\d+ certificate=noisy storage=1 outcome=refused err="certificate noisy is read-only"`
	want := append(slices.Repeat([]string{line}, 10), strings.ReplaceAll(line, "noisy", "quiet"))
	s.audited(t, append(want, line+" omitted=90")...)
}

func TestPackKeepsItsReleasedLogMessages(t *testing.T) {
	t.Parallel()
	s := serve(t, zeoserver.Config{})
	c := s.connect(t)
	c.commit(write{0, 0, storagetest.Pickled("root")})
	c.must("pack", zeowire.Float(float64(time.Now().Unix()+1)))
	for _, message := range []string{"pack started", "pack finished"} {
		if !regexp.MustCompile(`level=INFO msg="` + message + `" storage=1 tid=\w{16}`).MatchString(s.log.String()) {
			t.Errorf("the log lacks %q:\n%s", message, s.log)
		}
	}
}
