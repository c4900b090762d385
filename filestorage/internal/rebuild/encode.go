package rebuild

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"math/bits"
	"slices"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// Another copy supplies the contents of transactions, but not how this file has stored them: the pointers,
// and the checksum footer with its padding. The encoder guesses each of these, from what is left of the block,
// from the index and from the preceding transaction. It then tries other choices, the most likely first, until
// the block's sum matches.

const (
	// maxCandidates and maxEncoded bound a search to about a second. A wrong candidate passes the sum with a
	// probability of 2⁻³², and must also continue into the next block.
	maxCandidates = 1 << 13
	maxEncoded    = 256 << 20
	// maxFetched bounds the data that is kept of one transaction. Beyond the block, only its checksum needs
	// data, and a larger one has none.
	maxFetched = datafs.MaxChecksummedData + logfile.BlockSize
)

// fetchedTxn is a transaction of a source.
type fetchedTxn struct {
	storage.Meta
	records []storage.Record
	omitted int64 // the length of further records
}

// blockEncoder searches for the contents of a block with the transactions of one source.
type blockEncoder struct {
	*Block
	pointerFinder
	txns      []fetchedTxn
	doubtful  bool                  // whether the source may be damaged too
	following []byte                // the first bytes after the block, if they pass their sum
	rests     map[[2]int64]*ownRest // the results of restAt

	reached, differs    bool // whether the first candidate fills the block, and has other bytes than the disk
	candidates, encoded int
	limit               int // of candidates
	writer              writer

	// The state of one candidate:
	choices      []choice // where it departs from the first guesses
	arities      []int    // the number of options at each point so far
	base         int64    // the offset of out
	out          []byte
	placed       []datafs.RecordHeader // the records of its earlier transactions
	starts       []int64               // the positions of its transactions
	footer       checksum.Footer       // of the preceding transaction; zero if that has none
	packedCopied bool                  // whether most transactions of a pack are marked as copied
}

// writer is what a search assumes to have written the block. Each of the first two rules out most options.
type writer int

const (
	byCommits writer = iota // or by a resync
	byPack
	byBoth
)

// choice selects an option other than the first at a point of the encoding.
type choice struct{ point, option int }

func newBlockEncoder(b *Block, from heal.Source, mode heal.Mode) *blockEncoder {
	e := &blockEncoder{Block: b, pointerFinder: newPointerFinder(b, from, mode), doubtful: mode != heal.Strict, limit: maxCandidates}
	e.rests = make(map[[2]int64]*ownRest)
	if next := min(b.end+64, b.disk.End); b.src.FirstUncovered(b.end, next) == next {
		e.following = make([]byte, next-b.end)
		n, _ := b.src.Scanner(heal.WithMode(b.ctx, heal.Strict)).ReadAt(e.following, b.end)
		e.following = e.following[:n]
	}
	return e
}

// fetch reads at least the transactions that can have bytes in the block.
func (e *blockEncoder) fetch() error {
	least := cmp.Or(e.resume, e.start) // the end of what was read, in its shortest encoding
	_, last := e.src.Committed()
	ctx, cancel := e.sourceContext()
	defer cancel()
	for t, err := range e.from.Iterate(ctx, cmp.Or(e.first.TID, e.previous.TID+1), e.owner.GreatestTID(last)) {
		if err != nil {
			return err
		}
		got, skip, kept := fetchedTxn{Meta: t.Meta}, 0, 0
		resumes := len(e.txns) == 0 && e.resume != 0
		if resumes {
			skip = e.skipped
		} else {
			least += datafs.TxnHeaderLen + int64(len(t.User)+len(t.Description))
		}
		if checksum.IsDamaged(uint64(t.TID), t.Extension) {
			e.doubtful, got.Extension = true, checksum.Unmarked(uint64(t.TID), t.Extension)
		}
		for rec, err := range t.Records {
			deadline.Report(e.ctx)
			if err != nil {
				if e.mode == heal.Skipping { // the block may need only the earlier records
					e.txns = append(e.txns, got)
				}
				return err
			}
			if skip--; skip >= 0 {
				if e.mode == heal.Skipping && rec.OID == e.lastSkipped { // the source may have omitted some
					skip = 0
				}
				continue
			}
			length := datafs.RecordLen(int64(len(rec.Data)))
			if rec.DataTID != 0 {
				length = datafs.RecordLen(0)
			}
			if least >= e.end && (resumes || kept > maxFetched) {
				got.omitted += length
				if resumes {
					break
				}
				continue
			}
			e.wanted[rec.OID] = true
			got.records, kept, least = append(got.records, rec), kept+len(rec.Data), least+min(length, datafs.RecordLen(int64(len(rec.Data))))
		}
		if e.txns, least = append(e.txns, got), least+datafs.TrailerLen; least >= e.end {
			break
		}
	}
	return nil
}

// sourceIsBetter reports whether the source has intact data that the block lacks. A source that is only
// being filled, and has nothing but the block's undamaged beginning, does not. Nor does one on which an
// operator has just accepted the same damage.
func (e *blockEncoder) sourceIsBetter() bool {
	mayHaveBetterHeaders := e.reached && !e.owner.IsLost(e.Offset)
	return !e.doubtful && (e.differs || mayHaveBetterHeaders)
}

// correctsIndexedBytes reports whether block, the last candidate, has another oid or status than the disk.
func (e *blockEncoder) correctsIndexedBytes(block []byte) bool {
	differs := func(pos, n int64) bool {
		from, to := max(pos, e.Offset)-e.Offset, min(pos+n, e.end)-e.Offset
		return from < to && !bytes.Equal(block[from:to], e.Data[from:to])
	}
	return slices.ContainsFunc(e.placed, func(h datafs.RecordHeader) bool {
		return differs(h.Pos, 8) || differs(h.Txn+datafs.StatusOffset, 1)
	})
}

// search returns the contents of the block, or nil.
func (e *blockEncoder) search() []byte {
	const maxCost = 24
	writers := []writer{byCommits, byPack, byBoth}
	if len(e.txns) > 0 && e.txns[0].Status == storage.StatusPacked {
		writers = []writer{byPack, byCommits, byBoth}
	}
	for _, e.writer = range writers {
		e.candidates, e.encoded = 0, 0
		for budget, tried := 0, 0; budget <= maxCost && len(e.txns) > 0; budget++ {
			before := e.candidates
			if block := e.try(nil, budget); block != nil {
				return block
			}
			if e.candidates-before == tried { // there are no further candidates
				break
			}
			tried = e.candidates - before
		}
	}
	return nil
}

// try encodes the candidate with the given choices, and those with further ones that cost at most budget.
func (e *blockEncoder) try(choices []choice, budget int) []byte {
	if e.candidates >= e.limit || e.encoded >= maxEncoded || e.ctx.Err() != nil || e.owner.Outdated() {
		return nil
	}
	deadline.Report(e.ctx)
	if block := e.encode(choices); block != nil || budget == 0 {
		return block
	}
	arities, first := slices.Clone(e.arities), 0
	if len(choices) > 0 {
		first = choices[len(choices)-1].point + 1
	}
	for point := first; point < len(arities); point++ {
		for option := 1; option < arities[point] && optionCost(option) <= budget; option++ {
			if block := e.try(append(choices, choice{point, option}), budget-optionCost(option)); block != nil {
				return block
			}
		}
	}
	return nil
}

// optionCost makes one unlikely option cheaper than several likely ones, of which there are more combinations.
func optionCost(option int) int { return 1 + bits.Len(uint(option))/4 }

// choose returns which of n options the candidate takes at the next point.
func (e *blockEncoder) choose(n int) (option int) {
	if len(e.choices) > 0 && e.choices[0].point == len(e.arities) {
		option, e.choices = min(e.choices[0].option, n-1), e.choices[1:]
	}
	e.arities = append(e.arities, n)
	return option
}

// oneOf is choose for a few values, which may repeat.
func oneOf[T comparable](e *blockEncoder, options ...T) T {
	distinct := options[:0]
	for _, option := range options {
		if !slices.Contains(distinct, option) {
			distinct = append(distinct, option)
		}
	}
	return distinct[e.choose(len(distinct))]
}

func (e *blockEncoder) pos() int64 { return e.base + int64(len(e.out)) }

// onDisk returns the n bytes at pos until the next call, or nil.
func (e *blockEncoder) onDisk(pos int64, n int) []byte {
	b, _ := e.disk.At(pos, n) // they are only a guess
	return b
}

// encode returns the block if the candidate fits.
func (e *blockEncoder) encode(choices []choice) []byte {
	e.choices = choices
	e.arities = e.arities[:0]
	e.out = e.out[:0]
	e.placed = e.placed[:0]
	e.starts = e.starts[:0]
	e.base, e.footer = cmp.Or(e.resume, e.start), e.earlierFooter
	if e.writer == byPack {
		e.packedCopied = oneOf(e, e.footer.Copied, !e.footer.Copied)
	}
	if e.Offset == 0 {
		e.base, e.out = 0, append(e.out, datafs.MagicFor(e.txns[0].Python2)...)
		if datafs.IsMagic(e.Data[:datafs.MagicLen]) {
			copy(e.out, e.Data)
		}
	}
	for i := 0; i < len(e.txns) && e.pos() < e.end; i++ {
		if i == 0 && e.resume != 0 {
			e.starts = append(e.starts, e.start)
			e.appendRecords(&e.txns[0], e.first)
		} else {
			e.appendTxn(&e.txns[i])
		}
	}
	e.candidates, e.encoded = e.candidates+1, e.encoded+len(e.out)
	block := e.out[min(e.Offset, e.pos())-e.base:]
	if len(choices) == 0 {
		e.reached, e.differs = len(block) >= len(e.Data), !bytes.HasPrefix(e.Data, block[:min(len(block), len(e.Data))])
	}
	if len(block) < len(e.Data) { // the source is behind
		block = append(block, e.Data[len(block):]...)
	}
	beyond := block[len(e.Data):]
	if n := min(len(beyond), len(e.following)); e.Fits(block) && (e.doubtful || bytes.Equal(beyond[:n], e.following[:n])) {
		return block[:len(e.Data)]
	}
	return nil
}

func (e *blockEncoder) appendTxn(t *fetchedTxn) {
	start, pos, meta := len(e.out), e.pos(), t.Meta
	e.starts = append(e.starts, pos)
	old, isOld := datafs.TxnHeader{}, false
	if b := e.onDisk(pos, datafs.TxnHeaderLen); b != nil {
		old, _ = datafs.DecodeTxnHeader(b, pos)
		isOld = old.TID == t.TID
	}
	if isOld && (old.Status == storage.StatusNormal || old.Status == storage.StatusPacked) {
		meta.Status = oneOf(e, old.Status, t.Status)
	}
	computesFooter := false
	if b := e.onDisk(pos, int(old.HeaderLen())); isOld && b != nil && e.choose(2) == 0 {
		e.out = append(e.out, b...)
		e.out[start+datafs.StatusOffset] = byte(meta.Status)
		e.footer, _ = checksum.Read(b)
	} else {
		meta.Extension, computesFooter = e.extension(t, meta.Status)
		e.out = datafs.AppendTxnHeader(e.out, meta.Status, 0, &meta)
	}
	records := len(e.out)
	length := e.appendRecords(t, datafs.TxnHeader{Pos: pos, Status: meta.Status})
	binary.BigEndian.PutUint64(e.out[start+8:], uint64(length))
	if computesFooter {
		e.footer.Length = uint32(length)
		datafs.WriteFooter(e.out[start:records], e.footer, datafs.AddSum(0, e.out[records:]))
	}
}

// extension returns the stored extension of t, which begins at e.pos(). If it has a footer, that is e.footer.
func (e *blockEncoder) extension(t *fetchedTxn, status storage.TxnStatus) (_ []byte, hasFooter bool) {
	pos, previous := e.pos(), e.footer
	at := pos + datafs.TxnHeaderLen + int64(len(t.User)+len(t.Description))
	bare, unpadded := len(t.Extension), len(checksum.ExtendPadded(t.Extension, 0, previous))
	natural := len(checksum.Extend(t.Extension, at, previous))
	lengths := []int{natural, unpadded, bare}
	if previous.Pos == 0 {
		lengths = []int{bare, natural, unpadded}
	}
	const padded = -1 // a pack keeps the padding of the old position
	lengths = append(lengths, padded)
	if shown := e.shownLength(t, at, unpadded); shown >= 0 {
		lengths = []int{shown}
		if e.writer == byBoth {
			lengths = append(lengths, natural, bare)
		}
	}
	if e.writer == byCommits {
		lengths = append(slices.DeleteFunc(lengths, func(n int) bool { return n != natural && n != bare }), natural)
	}
	length := oneOf(e, lengths...)
	if length == padded {
		length = unpadded + 1 + e.choose(checksum.MaxPadding)
	}
	if length == bare {
		e.footer = checksum.Footer{}
		return t.Extension, false
	}
	old, _ := checksum.Read(e.onDisk(at, length))
	e.footer = e.chooseFooter(old)
	e.footer.Pos, e.footer.Packed = pos, status == storage.StatusPacked
	return checksum.ExtendPadded(t.Extension, length-unpadded, e.footer), true
}

// chooseFooter returns the fields Copied and DurableEnd for the transaction at e.pos(). old is what the disk has.
func (e *blockEncoder) chooseFooter(old checksum.Footer) checksum.Footer {
	pos, previous := e.pos(), e.footer
	options := make([]checksum.Footer, 0, 16)
	add := func(copied bool, ends ...int64) {
		for _, end := range ends {
			options = append(options, checksum.Footer{Copied: copied, DurableEnd: end})
		}
	}
	if old.Pos == pos {
		add(old.Copied, old.DurableEnd)
		add(!old.Copied, old.DurableEnd)
	}
	switch {
	case e.writer == byPack: // it marks single undos as copied
		add(e.packedCopied, pos)
		add(!e.packedCopied, pos)
		return oneOf(e, options...)
	case previous.Pos == 0: // the first commit to a file
		add(false, 0, pos)
	case previous.DurableEnd == previous.Pos, !previous.Copied && previous.DurableEnd == 0: // a lone committer
		add(previous.Copied, pos)
	}
	add(previous.Copied, previous.DurableEnd, pos)
	add(!previous.Copied, pos, previous.DurableEnd)
	for _, start := range slices.Backward(e.starts) {
		if start > previous.DurableEnd {
			add(previous.Copied, start)
		}
	}
	const earlier = -1
	if previous.DurableEnd < e.start && len(e.earlierStarts()) > 0 {
		add(previous.Copied, earlier)
	}
	footer := oneOf(e, options...)
	if footer.DurableEnd == earlier {
		footer.DurableEnd = e.earlierStarts()[e.choose(len(e.earlierStarts()))]
	}
	return footer
}

// shownLength returns the length of the extension at offset at that the positions of the
// records of t imply, or -1.
func (e *blockEncoder) shownLength(t *fetchedTxn, at int64, unpadded int) int {
	longest := int64(unpadded + checksum.MaxPadding)
	possible := func(n int64) bool { return n == int64(len(t.Extension)) || int64(unpadded) <= n && n <= longest }
	const maxRecords = 8
	for _, rec := range t.records[:min(len(t.records), maxRecords)] {
		for _, pos := range e.knownPositions(rec.OID) {
			if possible(pos - at) {
				return int(pos - at)
			}
		}
		identity := datafs.AppendRecordHeader(make([]byte, 0, datafs.MaxRecordHeaderLen), &datafs.RecordHeader{OID: rec.OID, TID: t.TID})[:16]
		if n := bytes.Index(e.onDisk(at, int(min(longest+16, max(0, e.disk.End-at)))), identity); possible(int64(n)) {
			return n
		}
		if rec.DataTID != 0 {
			break
		}
		at += datafs.RecordLen(int64(len(rec.Data)))
	}
	return -1
}

// appendRecords appends the records and the trailer of t, whose position and status are in h, and returns its length.
func (e *blockEncoder) appendRecords(t *fetchedTxn, h datafs.TxnHeader) int64 {
	placed, omitted := e.placed, t.omitted
	usesOwnRest := e.doubtful && (e.resume == 0 || h.Pos != e.start)
	for i := range len(t.records) + 1 {
		if usesOwnRest && e.pos() >= e.end {
			if rest := e.restAt(e.pos(), h.Pos); rest != nil {
				e.out, omitted = append(e.out, rest.bytes...), rest.length-int64(len(rest.bytes))
				break
			}
			usesOwnRest = false
		}
		if i == len(t.records) {
			break
		}
		data, rec := t.records[i].Data, e.recordHeader(&t.records[i], h)
		placed, e.out = append(placed, rec), datafs.AppendRecordHeader(e.out, &rec)
		if rec.Size == 0 {
			continue
		}
		if e.doubtful {
			if old := e.onDisk(rec.Data(), len(data)); old != nil {
				data = e.merge(data, old)
			}
		}
		e.out = append(e.out, data...)
	}
	e.placed = placed
	length := e.pos() + omitted - h.Pos
	if omitted == 0 {
		e.out = datafs.AppendLength(e.out, length)
	}
	return length
}

// merge chooses between two damaged versions of a record's data, at each place where they differ.
func (e *blockEncoder) merge(theirs, own []byte) []byte {
	const gap = 8 // equal bytes that separate two places
	merged, keep, last := slices.Clone(theirs), false, -gap-1
	for i := range merged {
		if merged[i] == own[i] {
			continue
		}
		if at := e.pos() + int64(i); at < e.Offset || at >= e.end {
			keep = true
		} else if i-last > gap || at == e.Offset {
			keep = !e.Unreadable && e.choose(2) == 1
		}
		last = i
		if keep {
			merged[i] = own[i]
		}
	}
	return merged
}

// recordHeader returns the header of rec at e.pos().
func (e *blockEncoder) recordHeader(rec *storage.Record, txn datafs.TxnHeader) datafs.RecordHeader {
	h := datafs.RecordHeader{Pos: e.pos(), OID: rec.OID, TID: rec.TID, Txn: txn.Pos, Size: int64(len(rec.Data))}
	old, bad := datafs.ParseRecordHeader(e.onDisk(h.Pos, int(max(0, min(datafs.MaxRecordHeaderLen, e.disk.End-h.Pos)))), h.Pos, e.disk.End)
	sameRecord := bad == nil && old.OID == h.OID && old.TID == h.TID && old.Txn == h.Txn
	if sameRecord && (old.Size == h.Size || old.Size == 0) && (h.Pos >= e.end || e.choose(2) == 0) {
		return old
	}
	if h.Pos >= e.end+maxGuessed {
		return h
	}
	if packed := txn.Status == storage.StatusPacked; !packed || e.writer == byCommits || e.writer == byBoth && e.choose(2) == 1 {
		h.Prev = e.previousRecord(rec, e.placed)
	}
	if rec.Data == nil && h.Prev != 0 && e.choose(2) == 1 { // an undo that points back to a deletion
		h.Back = e.replacedBy(h.Prev, e.placed)
	}
	if rec.DataTID != 0 {
		if back := e.recordOf(rec.OID, rec.DataTID, e.placed); back != 0 && e.choose(2) == 0 {
			h.Size, h.Back = 0, back
		}
	}
	return h
}

// maxGuessed is how far beyond the block pointers are looked up. A wrong guess of the layout would otherwise
// cause a lookup for every record of a large transaction.
const maxGuessed = 128 << 10
