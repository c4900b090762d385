package readahead

import (
	"sync"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/storage"
)

// A client's credit is the bytes that it may be sent ahead. Each byte that it needs earns
// bytesPerNeeded, and each byte that it is sent costs one. Whatever the predictions are, it thus
// receives at most initialCredit plus bytesPerNeeded times what it needs.
const (
	bytesPerNeeded = 1.8
	initialCredit  = 48 << 10
	maxCredit      = 256 << 10
	overhead       = 40 // bytes of protocol for each object
)

// Commits earn further credit, because other transactions can conflict with a writer while it waits
// for loads, and because it looks up scattered keys in indexes, which only many guesses can cover. A
// client counts as a writer while its credit exceeds maxCredit.
const (
	commitCredit    = 2 << 20
	maxWriterCredit = 8 << 20
	maxGuessCredit  = 512 << 10 // the part that counts for one guess: the rest is for more guesses, not larger ones
	writerMinP      = 0.008     // replaces minP; the estimate for references that are never used is just below
)

// These values were tuned on recorded Plone pages.
const (
	minP      = 0.03 // less probable links are ignored
	likely    = 0.25 // a less probable object may take only probability/caution of the credit
	caution   = 3
	heldDecay = 0.92 // multiplies the probability beyond an object that the client has
	skipDecay = 0.5  // and beyond one that cannot be sent
	rescanP   = 0.2  // from this probability, an unused object is scanned again to search beyond it
	maxSeeds  = 12   // used objects that a search starts from, besides the miss
)

const (
	maxSteps    = 2048 // links that a search examines
	maxQueue    = 8192
	maxStreams  = 4096
	maxExpected = 8192
	maxInFlight = 32 // replies that may not have reached the cache of a client with several threads
)

// Client is the state of one client, which its connections share. It grows to about 1.5 MB, and is
// safe for concurrent use.
type Client struct {
	model   *Model
	id      uint32
	commits atomic.Int64 // not yet added to the credit

	mu       sync.Mutex // guards the fields below
	credit   float32
	writer   bool   // as of the beginning of the reply
	position uint64 // in the model's log of changes
	stale    []link // to the objects that have changed since the client got them
	objects  table[object]
	heldAsOf storage.TID // of the last SetHeld
	expected table[expectation]
	streams  table[stream] // keyed by the number of the stream

	// Replies are numbered from 1, and serve as a clock.
	reply      uint32
	evicted    uint32 // the client no longer has what it last got or used up to this reply
	switched   uint32 // the last reply whose stream differed from that of the one before
	lastStream int64

	scanner scanner
	links   []link
	queue   queue
}

// object is what is known about a client's copy of an object.
type object struct {
	reply   uint32 // when it was last sent or used; 0 if never
	visited uint32 // when a search last reached it
	serial  uint32 // the low bits; 0 if unknown
	size    int32  // when a search last loaded it; 0 if unknown
	used    bool
	changes uint8 // since the client last used it
	noticed bool  // by the running noticeChanges
}

// outdated reports whether the object has changed since the client got it.
func (o object) outdated() bool { return o.reply == 0 && o.changes > 0 }

// expectation holds the links from used objects to one that has not been used yet.
type expectation struct {
	kinds [3]kind
	n     uint8
	run   int8
}

type stream struct {
	last    storage.OID
	started bool
}

// NewClient returns the state of a client that has nothing.
func (m *Model) NewClient() *Client {
	c := &Client{model: m, id: m.clients.Add(1), position: m.changes.position(), credit: initialCredit}
	c.objects.limit, c.expected.limit, c.streams.limit = MaxHeld, maxExpected, maxStreams
	return c
}

// Miss is a load that a client could not answer from its cache.
type Miss struct {
	Stream   int64         // the sequence of loads, such as a thread, that it belongs to
	Used     []storage.OID // the extra objects that the stream has used since its last miss, in order
	OID      storage.OID
	Before   storage.TID // the snapshot
	Revision storage.Revision
	MaxBytes int // limits the records of the extra objects
}

// Source reads the snapshot of a miss, and collects the extra objects of the reply.
type Source interface {
	// Load returns a revision, or one without data if it is not available immediately.
	Load(oid storage.OID) storage.Revision
	// Send adds a result of Load to the reply.
	Send(oid storage.OID, rev storage.Revision)
}

// Usage counts extra objects and the bytes of their records.
type Usage struct{ Objects, Bytes int64 }

// SetHeld replaces the set of objects that the client is believed to have. Its revisions of them
// are no later than asOf.
func (c *Client) SetHeld(oids []storage.OID, asOf storage.TID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.noticeChanges(asOf + 1) // oids lacks the invalidated objects
	c.objects.sets, c.heldAsOf = nil, asOf
	c.tick()
	for _, l := range c.stale {
		c.objects.entry(l.to).changes = 1
	}
	for _, oid := range oids {
		*c.objects.entry(oid) = object{reply: c.reply, used: true}
	}
}

func (c *Client) tick() {
	if c.reply++; c.reply == 0 {
		c.objects.sets = nil
		c.reply = 1
		c.evicted = 0
		c.switched = 0
	}
}

// Answer learns from a miss and sends the extra objects of its reply to src. It returns how many of
// the extra objects of earlier replies the miss reports as used for the first time.
func (c *Client) Answer(miss Miss, src Source) (used Usage) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.tick()
	if miss.Stream != c.lastStream {
		c.lastStream, c.switched = miss.Stream, c.reply
	}
	c.noticeEviction(miss)
	c.queue = c.queue[:0]
	c.credit = min(c.credit+float32(c.commits.Swap(0))*commitCredit, maxWriterCredit)
	c.writer = c.credit > maxCredit
	limit := max(c.credit, maxCredit)
	s := c.streams.entry(storage.OID(miss.Stream))
	for i, oid := range miss.Used {
		o := c.objects.entry(oid)
		if o.reply > 0 && !o.used {
			used.Objects++
			used.Bytes += int64(o.size)
			c.credit += bytesPerNeeded * float32(o.size+overhead)
		}
		if !o.outdated() { // otherwise the report is about an earlier revision
			o.used, o.reply, o.changes = true, c.reply, 0
		}
		var record []byte
		if c.mustScan(oid) {
			record = src.Load(oid).Data
		}
		var weight float32
		if age := len(miss.Used) - i; age <= maxSeeds {
			weight = 4 / float32(4+age)
		}
		c.learn(s, oid, record, weight)
	}
	c.credit = min(c.credit+(bytesPerNeeded-1)*float32(len(miss.Revision.Data)+overhead), limit)
	c.noticeChanges(miss.Before)
	*c.objects.entry(miss.OID) = object{reply: c.reply, visited: c.reply, serial: uint32(miss.Revision.Serial), used: true}
	c.learn(s, miss.OID, miss.Revision.Data, 1)
	for _, l := range c.stale {
		c.enqueue(l)
	}
	c.search(min(miss.MaxBytes, MaxBytes), src)
	c.ageStale()
	return used
}

// noticeEviction handles a miss on a revision that the client was sent. Its cache has then probably
// evicted all that is older too, unless the revision was still on its way to another thread.
func (c *Client) noticeEviction(miss Miss) {
	o := c.objects.get(miss.OID)
	unchanged := o.serial == uint32(miss.Revision.Serial) || o.serial == 0 && miss.Revision.Serial <= c.heldAsOf
	current := miss.Revision.Next == 0 // a client discards a revision whose invalidation overtakes it
	if unchanged && current && (o.reply >= c.switched || c.reply-o.reply > maxInFlight) {
		c.evicted = max(c.evicted, o.reply)
	}
}

// learn records that a stream has used an object. It queues the object's links for the search, with
// their probabilities multiplied by weight.
func (c *Client) learn(s *stream, oid storage.OID, record []byte, weight float32) {
	if s.started && s.last != oid {
		c.model.recordSuccessor(s.last, oid)
	}
	*s = stream{oid, true}
	entry := c.expected.entry(oid)
	fulfilled := *entry
	*entry = expectation{}
	c.links = c.model.links(c.links[:0], link{to: oid, p: 1, run: fulfilled.run}, c.scanner.scan(record))
	trials := c.links[:0]
	for _, l := range c.links {
		o := c.objects.get(l.to)
		done := o.used && o.reply > c.evicted // its next use will not be reported
		l.p *= weight
		if !done || weight == 1 {
			c.enqueue(l)
		}
		if done {
			continue
		}
		if e := c.expected.entry(l.to); int(e.n) < len(e.kinds) {
			e.kinds[e.n] = l.kind
			e.n++
			if l.run != 0 {
				e.run = l.run
			}
			trials = append(trials, l)
		}
	}
	c.model.recordUse(fulfilled.kinds[:fulfilled.n], trials)
}

// mustScan reports whether the references of an object are needed besides its history. A writer
// takes another path through an index each time.
func (c *Client) mustScan(oid storage.OID) bool { return c.writer || !c.model.predictable(oid) }

func (c *Client) probable(l link) bool { return l.p >= minP || c.writer && l.p >= writerMinP }

func (c *Client) enqueue(l link) {
	if c.probable(l) && len(c.queue) < maxQueue {
		c.queue.push(l)
	}
}

// search sends the most probable objects that the client lacks, with at most room bytes of records.
func (c *Client) search(room int, src Source) {
	for sent, steps := 0, 0; len(c.queue) > 0 && room > 0 && sent < MaxObjects && steps < maxSteps; steps++ {
		l := c.queue.pop()
		affordable := c.credit
		if l.p < likely {
			affordable = min(affordable, maxGuessCredit) * l.p / caution
		}
		if affordable < 2*overhead {
			return
		}
		o := c.objects.entry(l.to)
		if o.visited == c.reply {
			continue
		}
		o.visited = c.reply
		scan := c.mustScan(l.to)
		var rev storage.Revision
		switch {
		case o.reply <= c.evicted:
			maxSize := min(room, int(affordable)-overhead)
			if int(o.size) <= maxSize { // otherwise each reply would read a large object in vain
				rev = src.Load(l.to)
				o.size = int32(len(rev.Data))
			}
			size := len(rev.Data)
			if size == 0 || size > maxSize {
				l.p *= skipDecay // the client will miss it, but may still need what follows
				scan = false
				break
			}
			src.Send(l.to, rev)
			sent, room = sent+1, room-size
			c.credit -= float32(size + overhead)
			*o = object{reply: c.reply, visited: c.reply, serial: uint32(rev.Serial), size: int32(size), changes: o.changes}
		case scan && !o.used && l.p >= rescanP:
			rev = src.Load(l.to)
		default:
			l.p *= heldDecay
		}
		if !scan {
			rev.Data = nil
		}
		c.links = c.model.links(c.links[:0], l, c.scanner.scan(rev.Data))
		for _, next := range c.links {
			c.enqueue(next)
		}
	}
}
