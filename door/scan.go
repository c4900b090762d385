package door

import (
	"bytes"
	"encoding/binary"
	"math"
	"slices"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
)

const (
	prefixBytes = 4 // the length that precedes a frame's body
	// maxHead is how much of a frame's body is examined. It holds a whole vote, finish or abort, and the
	// id of any reply.
	maxHead = 128
	// maxFinishes limits the unanswered finishes that are tracked.
	maxFinishes = 64
)

// frameScanner finds the frames in one direction of a connection, and retains only their heads.
type frameScanner struct {
	head [prefixBytes + maxHead]byte
	held int   // bytes in head
	skip int64 // bytes before the next frame, once a head is complete
}

// scan consumes p, and calls found with the head of each body and whether that is all of it. It returns
// len(p) and true, or, as soon as found returns false, the number of bytes in p before that frame.
func (s *frameScanner) scan(p []byte, found func(head []byte, whole bool) bool) (int, bool) {
	for at := 0; ; {
		skipped := min(s.skip, int64(len(p)-at))
		s.skip -= skipped
		at += int(skipped)
		start := at
		at += s.fill(p[at:], prefixBytes)
		if s.held < prefixBytes {
			return len(p), true
		}
		size := int64(binary.BigEndian.Uint32(s.head[:]))
		end := prefixBytes + int(min(size, maxHead))
		at += s.fill(p[at:], end)
		if s.held < end {
			return len(p), true
		}
		s.held, s.skip = 0, max(size-maxHead, 0)
		if !found(s.head[prefixBytes:end], size <= maxHead) {
			return start, false
		}
	}
}

// fill extends the head towards n bytes, and returns how many it took from p.
func (s *frameScanner) fill(p []byte, n int) int {
	taken := copy(s.head[s.held:max(s.held, n)], p)
	s.held += taken
	return taken
}

// takeLongRest returns the rest of a long frame, which the caller then relays without scanning it, or 0.
func (s *frameScanner) takeLongRest() (n int64) {
	if s.skip >= bufferBytes {
		n, s.skip = s.skip, 0
	}
	return n
}

// stake is what a client loses with its connection, in ascending order.
type stake int

const (
	stakeNone    stake = iota // at most a transaction that has not voted
	stakeVoting               // a vote without a reply: the transaction would fail in all its participants
	stakeUnknown              // the connection cannot be parsed, usually because of TLS
	stakeVoted                // a finish, after which other participants may have committed
)

// commitTracker follows the two-phase commits of a connection. Where it is unsure of a reply, it assumes
// that the vote has succeeded.
type commitTracker struct {
	calls, replies frameScanner
	decoder        zeowire.Decoder // has no encoding before the client's handshake
	opaque         bool

	vote     stake // of the latest vote, until the client ends its transaction
	voteID   zeowire.ID
	txn      zeowire.Value
	finishes []zeowire.ID // without a reply; clients may send the next vote before it
}

func (c *commitTracker) stake() stake {
	switch {
	case c.opaque:
		return stakeUnknown
	case len(c.finishes) > 0:
		return stakeVoted
	}
	return c.vote
}

// fromClient consumes bytes from the client. Unless mayVote is set, it stops before a vote, and
// returns its offset and false. It must not be called again then.
func (c *commitTracker) fromClient(p []byte, mayVote bool) (n int, ok bool) {
	n, ok = c.calls.scan(p, func(head []byte, whole bool) bool {
		switch {
		case c.opaque:
		case c.decoder.Encoding == 0:
			c.handshake(head)
		case whole && (bytes.Contains(head, []byte(zeowire.Vote)) || bytes.Contains(head, []byte("tpc_"))):
			return c.call(head, mayVote)
		}
		return true
	})
	if c.opaque {
		c.calls.skip = math.MaxInt64
	}
	return n, ok
}

func (c *commitTracker) handshake(body []byte) {
	answer, err := zeowire.ParseAnswer(body)
	c.opaque = err != nil
	c.decoder.Encoding = zeowire.Pickle2 // also decodes the pickles of Python 3
	if answer.Encoding == zeowire.Msgpack {
		c.decoder.Encoding = zeowire.Msgpack
	}
}

// call notes a call, and reports whether it may be relayed.
func (c *commitTracker) call(body []byte, mayVote bool) bool {
	m, err := c.decoder.Message(body)
	args, _ := m.Args.Items()
	if err != nil || len(args) != 1 {
		return true
	}
	switch m.Name {
	case zeowire.Vote:
		if !mayVote {
			c.vote = stakeNone // an earlier vote has returned conflicts
			return false
		}
		c.vote, c.voteID, c.txn = stakeVoting, m.ID, args[0].Clone()
	case zeowire.TPCFinish:
		if m.Flag == zeowire.Async { // nothing will show that it has arrived
			c.vote = stakeVoted
			break
		}
		c.finishes = append(c.finishes, m.ID)
		c.opaque = len(c.finishes) > maxFinishes
		fallthrough
	case zeowire.TPCAbort:
		if args[0].Equal(c.txn) {
			c.vote = stakeNone
		}
	}
	return true
}

// fromServer consumes bytes from the server.
func (c *commitTracker) fromServer(p []byte) {
	if c.opaque {
		c.replies.skip = math.MaxInt64
		return
	}
	c.replies.scan(p, func(head []byte, _ bool) bool {
		if c.vote == stakeVoting || len(c.finishes) > 0 {
			c.reply(head)
		}
		return true
	})
}

// reply notes a frame that may be a reply. The value of a reply can be long, so it is replaced by None.
func (c *commitTracker) reply(head []byte) {
	at := bytes.Index(head, []byte(zeowire.Reply))
	if at < 0 {
		return
	}
	none := "Nt." // None, the end of the tuple, the end of the pickle
	if c.decoder.Encoding == zeowire.Msgpack {
		none = "\xc0"
	}
	m, err := c.decoder.Message(append(head[:at+len(zeowire.Reply)], none...))
	if c.vote == stakeVoting && (err != nil || m.ID == c.voteID) {
		c.vote = stakeVoted
		if err == nil && m.Flag == zeowire.Error {
			c.vote = stakeNone
		}
	}
	if i := slices.Index(c.finishes, m.ID); err == nil && i >= 0 {
		c.finishes = slices.Delete(c.finishes, i, i+1)
	}
}
