package main

import (
	"bytes"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/storage"
)

func TestProgress(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		terminal, quiet bool
		want            string
	}{
		{false, false, "Data.fs: 50% of 210 MB, 21 MB/s\nData.fs: 100% of 210 MB, 21 MB/s\n"},
		{true, false, "\r\x1b[KData.fs: 10% of 210 MB, 21 MB/s\r\x1b[KData.fs: 50% of 210 MB, 21 MB/s\r\x1b[KData.fs: 100% of 210 MB, 21 MB/s\r\x1b[K"},
		{true, true, ""},
	} {
		var out bytes.Buffer
		now := time.Unix(0, 0)
		e := env{stderr: &out, terminal: c.terminal, now: func() time.Time { return now }}
		p := e.newProgress("Data.fs", c.quiet)
		for _, percent := range []int64{10, 50, 100} {
			now = time.Unix(percent/10, 0)
			p.update(percent*2<<20, 200<<20)
			p.update(percent*2<<20, 200<<20) // too soon
		}
		p.clear()
		if out.String() != c.want {
			t.Errorf("%+v: %q", c, &out)
		}
	}
	if isTerminal(new(bytes.Buffer)) {
		t.Error("a buffer is taken for a terminal")
	}
}

func TestProgressOfRecovery(t *testing.T) {
	t.Parallel()
	message := func(bytes, toDo int64) admin.Message {
		return admin.Message{Type: admin.TypeProgress, Text: "copying", Recovery: &admin.Recovery{Bytes: bytes, BytesToDo: toDo, Rate: 2 << 20, Left: storage.Duration(61 * time.Second)}}
	}
	unsized := func(transactions, toDo int64) admin.Message { // a ZEO server's size in bytes is unknown
		return admin.Message{Type: admin.TypeProgress, Text: "copying", Recovery: &admin.Recovery{Bytes: 9 << 20, Transactions: transactions, TransactionsToDo: toDo}}
	}
	packs := func(phase string, packed ...string) admin.Message {
		return admin.Message{Type: admin.TypeProgress, Text: "packing", Pack: &admin.Pack{Phase: phase, Packed: packed}}
	}
	for _, c := range []struct {
		terminal bool
		message  admin.Message
		want     string
	}{
		{true, message(50<<20, 150<<20), "\r\x1b[Krecover a: [#######.......................] 25% of 210 MB copied, 2.1 MB/s, about 61 s left\r\x1b[K"},
		{true, message(200<<20, 0), "\r\x1b[Krecover a: [##############################] 100% of 210 MB copied, 2.1 MB/s, about 61 s left\r\x1b[K"},
		{false, message(50<<20, 150<<20), "recover a: 25% of 210 MB copied, 2.1 MB/s, about 61 s left\n"},
		{false, message(50<<20, -1), "recover a: copying\n"},
		{true, message(50<<20, -1), "\r\x1b[Krecover a: copying\r\x1b[K"},
		{true, unsized(1, 3), "\r\x1b[Krecover a: [#######.......................] 25% of 4 transactions, 9.4 MB copied\r\x1b[K"},
		{false, unsized(1, 3), "recover a: 25% of 4 transactions, 9.4 MB copied\n"},
		{true, packs("wait"), "\r\x1b[Krecover a: [..............................] packing\r\x1b[K"},
		{true, packs("pack", "x"), "\r\x1b[Krecover a: [###############...............] packing\r\x1b[K"},
		{true, packs("compare", "x", "y"), "\r\x1b[Krecover a: [####################..........] packing\r\x1b[K"},
		{false, packs("pack", "x"), "recover a: packing\n"},
		{true, admin.Message{Type: admin.TypeProgress, Text: "comparing", Verify: &admin.Verify{Phase: "objects"}}, "\r\x1b[Krecover a: [###############...............] comparing\r\x1b[K"},
		{false, message(0, 0), "recover a: copying\n"},
		{false, admin.Message{Type: admin.TypeEnd, Text: "done"}, ""},
		{false, admin.Message{Type: admin.TypeBegin, Joined: true}, "recover a: already in progress\n"},
	} {
		var out bytes.Buffer
		now := time.Unix(0, 0)
		e := env{stderr: &out, terminal: c.terminal, now: func() time.Time { return now }}
		p := e.newProgress("recover a", false)
		now = now.Add(time.Minute)
		p.message(c.message)
		p.message(c.message)
		p.clear()
		if got := out.String(); got != c.want && got != c.want+c.want {
			t.Errorf("terminal %v, %+v: %q, want %q", c.terminal, c.message, got, c.want)
		}
	}
}

// A verification has no total, so its progress is estimated from the times of the transactions.
func TestProgressOfVerification(t *testing.T) {
	t.Parallel()
	p := env{terminal: true, now: time.Now}.newProgress("verify", false)
	for _, c := range []struct {
		tid  admin.TID
		want float64
	}{{1000, 0}, {1500, 0.25}, {2000, 0.5}} {
		got, known := p.fraction(admin.Message{Verify: &admin.Verify{Phase: "log", TID: c.tid, Through: 2000}})
		if got != c.want || !known {
			t.Errorf("at %d: %v, %v", c.tid, got, known)
		}
	}
	if _, known := p.fraction(admin.Message{}); known {
		t.Error("nothing is known of nothing")
	}
}
