package archive

import (
	"encoding/json"
	"reflect"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

// The shortcut for plain lines must restore what package json would, and must keep up with the format.
func TestLinesDecodeAsJSON(t *testing.T) {
	tid := storage.TIDFromTime(time.Date(2025, 1, 2, 3, 4, 5, 6000, time.UTC))
	for name, c := range map[string]struct {
		meta  storage.Meta
		edit  func(*entry)
		plain bool
	}{
		"empty":       {plain: true},
		"packed":      {meta: storage.Meta{Status: storage.StatusPacked}, plain: true},
		"all texts":   {meta: storage.Meta{User: []byte("é"), Description: []byte("a,b}"), Extension: []byte{0x80, 3}}, plain: true},
		"description": {meta: storage.Meta{Description: []byte("/Plone/edit")}, plain: true},
		"escapes":     {meta: storage.Meta{Description: []byte("a\n<b>")}},
		"quotes":      {meta: storage.Meta{User: []byte(`","description":"x`)}},
		"not UTF-8":   {meta: storage.Meta{User: []byte("\xff")}},
		"steps back":  {meta: storage.Meta{StepsBack: true}},
		"Python 2":    {meta: storage.Meta{Python2: true}},
		"blobs":       {edit: func(e *entry) { e.Blobs = []blobRef{{OID: "01", Size: 1}} }},
		"needs":       {edit: func(e *entry) { e.Needs = map[string]hexTID{} }},
	} {
		c.meta.TID = tid
		written := newEntry(c.meta)
		written.Records = 3
		written.Bytes = 1 << 40
		if c.edit != nil {
			c.edit(&written)
		}
		line, err := json.Marshal(written)
		if err != nil {
			t.Fatal(err)
		}
		var got entry
		if err := got.decode(line); err != nil || !reflect.DeepEqual(got, written) {
			t.Errorf("%s: decoded %+v with error %v, want %+v", name, got, err, written)
		}
		if plain := new(entry).decodePlain(line); plain != c.plain {
			t.Errorf("%s: the shortcut returned %t for %s", name, plain, line)
		}
		for end := range line {
			if new(entry).decode(line[:end]) == nil {
				t.Errorf("%s: accepted the incomplete line %s", name, line[:end])
			}
		}
	}
}
