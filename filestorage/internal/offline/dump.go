package offline

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/storage"
)

// Dump implements filestorage.Dump.
func (t Tools) Dump(ctx context.Context, path string, out io.Writer, opts Options) (report *Report, err error) {
	in, err := t.inspect(path, opts)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, in.close()) }()
	d := &dumper{inspection: in, out: bufio.NewWriterSize(out, 64<<10)}
	defer func() { err = errors.Join(err, d.out.Flush()) }()
	in.found = func(f Finding) {
		in.emit(f)
		d.finding(f)
	}
	if ok, err := in.checkMagic(); !ok {
		return &in.report, err
	}
	for pos := int64(datafs.MagicLen); pos < in.end; {
		p, err := in.next(ctx, pos)
		if err != nil {
			return &in.report, err
		}
		if !p.complete {
			in.report.LostBytes += p.next - p.Pos
		} else if err := d.transaction(ctx, &p); err != nil {
			return &in.report, err
		}
		pos = p.next
		in.progress(0, pos)
	}
	return &in.report, nil
}

// dumper writes the output of Dump. Write errors are reported by out.Flush.
type dumper struct {
	*inspection
	out *bufio.Writer
}

// dumpLine is one line of JSON output.
type dumpLine struct {
	Type        string `json:"type"`
	Kind        string `json:"kind,omitempty"`
	Offset      int64  `json:"offset"`
	OID         string `json:"oid,omitempty"`
	TID         string `json:"tid,omitempty"`
	Time        string `json:"time,omitempty"`
	Length      int64  `json:"length,omitempty"`
	Size        int64  `json:"size,omitempty"`
	Status      string `json:"status,omitempty"`
	User        string `json:"user,omitempty"`
	Description string `json:"description,omitempty"`
	Extension   []byte `json:"extension,omitempty"`
	Class       string `json:"class,omitempty"`
	Previous    int64  `json:"previous,omitempty"`
	Back        int64  `json:"back,omitempty"`
	Deleted     bool   `json:"deleted,omitempty"`
	Text        string `json:"text,omitempty"`
}

// line writes l in JSON mode, and otherwise calls human.
func (d *dumper) line(l dumpLine, human func(io.Writer)) {
	if !d.opts.JSON {
		human(d.out)
		return
	}
	b, err := json.Marshal(l)
	if err != nil {
		b = fmt.Appendf(nil, `{"type":"damage","text":%q}`, err)
	}
	_, _ = d.out.Write(append(plaintext.JSON(b), '\n')) // Flush reports errors
}

func (d *dumper) transaction(ctx context.Context, p *segment) error {
	d.report.Transactions++
	start, err := d.firstSpan(ctx, p)
	if err != nil {
		return err
	}
	meta := storage.Meta{TID: p.TID, Status: p.Status}
	if p.Records() <= p.End() && !p.badMeta {
		if meta, err = d.w.Meta(p.TxnHeader); err != nil {
			return err
		}
	}
	at := p.TID.Time().Format(time.RFC3339Nano)
	d.line(dumpLine{
		Type: "transaction", Offset: p.Pos, TID: p.TID.String(), Time: at, Length: p.Length, Status: string(rune(p.Status)),
		User: string(meta.User), Description: string(meta.Description), Extension: meta.Extension,
	}, func(w io.Writer) {
		fmt.Fprintf(w, "transaction %v at %d: %s, %d bytes, status %q, user %q, description %q, extension of %d bytes\n",
			p.TID, p.Pos, at, p.Length, byte(p.Status), meta.User, meta.Description, len(meta.Extension))
	})
	for pos := start; pos < p.End(); {
		it, err := d.span(ctx, pos, p)
		if err != nil {
			return err
		}
		pos = it.next
		if it.garbage {
			d.report.LostBytes += it.next - it.Pos
			continue
		}
		d.report.Records++
		if err := d.record(&it); err != nil {
			return err
		}
	}
	return nil
}

// maxClassPrefix is the number of bytes read to find a record's class, which comes first.
const maxClassPrefix = 4 << 10

func (d *dumper) record(it *recordSpan) error {
	class := ""
	if !d.opts.Opaque && it.Size > 0 {
		if err := d.load(it.RecordHeader, min(it.Size, maxClassPrefix)); err != nil {
			return err
		}
		if module, name, err := pickleref.Class(d.data); err == nil {
			class = module + "." + name
		}
	}
	gone := it.Size == 0 && it.Back == 0 && !it.badBack
	d.line(dumpLine{
		Type: "record", Offset: it.Pos, OID: it.OID.String(), TID: it.TID.String(), Size: it.Size,
		Class: class, Previous: it.Prev, Back: it.Back, Deleted: gone,
	}, func(w io.Writer) {
		fmt.Fprintf(w, "  object %v at %d: ", it.OID, it.Pos)
		switch {
		case gone:
			fmt.Fprint(w, "deleted or creation undone")
		case it.Size == 0:
			fmt.Fprintf(w, "reuses the data at %d", it.Back)
		default:
			fmt.Fprintf(w, "%d bytes", it.Size)
		}
		if class != "" {
			fmt.Fprintf(w, ", %s", plaintext.Line(class))
		}
		fmt.Fprintln(w)
	})
	return nil
}

func (d *dumper) finding(f Finding) {
	l := dumpLine{Type: "damage", Kind: f.Kind, Offset: f.Offset, Length: f.Length, Text: f.Text}
	if f.TID != 0 {
		l.TID = f.TID.String()
	}
	if f.Object {
		l.OID = f.OID.String()
	}
	d.line(l, func(w io.Writer) { fmt.Fprintf(w, "! %s at %d: %s\n", f.Kind, f.Offset, plaintext.Line(f.Text)) })
}
