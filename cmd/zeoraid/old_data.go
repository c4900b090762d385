package main

import (
	"cmp"
	"context"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/disk/olddata"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/internal/text/present"
)

// oldData is a list of old data, and the time on the machine that has made it.
type oldData struct {
	places []admin.OldData
	now    time.Time
}

// oldDataOfSource lists the old files beside a source that is a file.
func oldDataOfSource(ctx context.Context, at location.Location) oldData {
	old := oldData{now: time.Now()}
	if at.Kind != location.File {
		return old
	}
	if files := olddata.New(at.Target, at.BlobDir, "").Measure(ctx, nil); files != nil {
		for _, file := range *files {
			old.places = append(old.places, admin.OldData{OldFile: file})
		}
	}
	return old
}

// sizeAndAge formats the figures of a place. Each is empty if it is unknown.
func sizeAndAge(o admin.OldData, now time.Time) (size, age string) {
	if o.AtLeast {
		size = "at least "
	}
	if o.Bytes >= 0 {
		size += plaintext.Size(o.Bytes)
	}
	if !o.Modified.IsZero() {
		age = present.Duration(now.Sub(o.Modified))
	}
	return size, age
}

func (e env) printOldData(old oldData) {
	t := newTable(column{title: "OLD DATA"}, column{title: "BACKEND"}, number("SIZE"), number("AGE"), column{title: "PATH"})
	for _, o := range old.places {
		size, age := sizeAndAge(o, old.now)
		t.add(o.Kind, cmp.Or(o.Backend, "-"), cmp.Or(size, "-"), cmp.Or(age, "-"), o.Path)
	}
	e.printSection(t)
}

func (d details) oldData(backend string, places []admin.OldData) {
	for _, o := range places {
		if o.Backend != backend {
			continue
		}
		text := o.Kind
		size, age := sizeAndAge(o, d.now)
		if size != "" {
			text += ", " + size
		}
		if age != "" {
			text += ", " + age + " old"
		}
		if o.Path != "" {
			text += ": " + o.Path
		}
		d.field("old data", "%s", text)
	}
}
