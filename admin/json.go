package admin

import (
	"encoding/json/jsontext"

	"github.com/zeoraid/raidstorage/internal/base/nanojson"
)

// This file lets encoding/json/v2 handle the structs that have a duration, or embed one that has.

// MarshalJSONTo encodes durations as nanoseconds.
func (b *Backend) MarshalJSONTo(enc *jsontext.Encoder) error { return nanojson.Marshal(enc, b) }

// UnmarshalJSONFrom decodes durations from nanoseconds.
func (b *Backend) UnmarshalJSONFrom(dec *jsontext.Decoder) error { return nanojson.Unmarshal(dec, b) }

// MarshalJSONTo encodes durations as nanoseconds.
func (b *Backup) MarshalJSONTo(enc *jsontext.Encoder) error { return nanojson.Marshal(enc, b) }

// UnmarshalJSONFrom decodes durations from nanoseconds.
func (b *Backup) UnmarshalJSONFrom(dec *jsontext.Decoder) error { return nanojson.Unmarshal(dec, b) }

// MarshalJSONTo encodes durations as nanoseconds.
func (c *Cluster) MarshalJSONTo(enc *jsontext.Encoder) error { return nanojson.Marshal(enc, c) }

// UnmarshalJSONFrom decodes durations from nanoseconds.
func (c *Cluster) UnmarshalJSONFrom(dec *jsontext.Decoder) error { return nanojson.Unmarshal(dec, c) }

// MarshalJSONTo encodes durations as nanoseconds.
func (m *Message) MarshalJSONTo(enc *jsontext.Encoder) error { return nanojson.Marshal(enc, m) }

// UnmarshalJSONFrom decodes durations from nanoseconds.
func (m *Message) UnmarshalJSONFrom(dec *jsontext.Decoder) error { return nanojson.Unmarshal(dec, m) }

// MarshalJSONTo encodes durations as nanoseconds.
func (m *Mirror) MarshalJSONTo(enc *jsontext.Encoder) error { return nanojson.Marshal(enc, m) }

// UnmarshalJSONFrom decodes durations from nanoseconds.
func (m *Mirror) UnmarshalJSONFrom(dec *jsontext.Decoder) error { return nanojson.Unmarshal(dec, m) }

// MarshalJSONTo encodes durations as nanoseconds.
func (p *Pack) MarshalJSONTo(enc *jsontext.Encoder) error { return nanojson.Marshal(enc, p) }

// UnmarshalJSONFrom decodes durations from nanoseconds.
func (p *Pack) UnmarshalJSONFrom(dec *jsontext.Decoder) error { return nanojson.Unmarshal(dec, p) }

// MarshalJSONTo encodes durations as nanoseconds.
func (p *PackSchedule) MarshalJSONTo(enc *jsontext.Encoder) error { return nanojson.Marshal(enc, p) }

// UnmarshalJSONFrom decodes durations from nanoseconds.
func (p *PackSchedule) UnmarshalJSONFrom(dec *jsontext.Decoder) error {
	return nanojson.Unmarshal(dec, p)
}

// MarshalJSONTo encodes durations as nanoseconds.
func (r *Recovery) MarshalJSONTo(enc *jsontext.Encoder) error { return nanojson.Marshal(enc, r) }

// UnmarshalJSONFrom decodes durations from nanoseconds.
func (r *Recovery) UnmarshalJSONFrom(dec *jsontext.Decoder) error { return nanojson.Unmarshal(dec, r) }

// MarshalJSONTo encodes durations as nanoseconds.
func (r *Report) MarshalJSONTo(enc *jsontext.Encoder) error { return nanojson.Marshal(enc, r) }

// UnmarshalJSONFrom decodes durations from nanoseconds.
func (r *Report) UnmarshalJSONFrom(dec *jsontext.Decoder) error { return nanojson.Unmarshal(dec, r) }

// MarshalJSONTo encodes durations as nanoseconds.
func (r *RunningUsage) MarshalJSONTo(enc *jsontext.Encoder) error { return nanojson.Marshal(enc, r) }

// UnmarshalJSONFrom decodes durations from nanoseconds.
func (r *RunningUsage) UnmarshalJSONFrom(dec *jsontext.Decoder) error {
	return nanojson.Unmarshal(dec, r)
}

// MarshalJSONTo encodes durations as nanoseconds.
func (r *RunningVerify) MarshalJSONTo(enc *jsontext.Encoder) error { return nanojson.Marshal(enc, r) }

// UnmarshalJSONFrom decodes durations from nanoseconds.
func (r *RunningVerify) UnmarshalJSONFrom(dec *jsontext.Decoder) error {
	return nanojson.Unmarshal(dec, r)
}

// MarshalJSONTo encodes durations as nanoseconds.
func (s *Scrub) MarshalJSONTo(enc *jsontext.Encoder) error { return nanojson.Marshal(enc, s) }

// UnmarshalJSONFrom decodes durations from nanoseconds.
func (s *Scrub) UnmarshalJSONFrom(dec *jsontext.Decoder) error { return nanojson.Unmarshal(dec, s) }

// MarshalJSONTo encodes durations as nanoseconds.
func (t *StartupTask) MarshalJSONTo(enc *jsontext.Encoder) error { return nanojson.Marshal(enc, t) }

// UnmarshalJSONFrom decodes durations from nanoseconds.
func (t *StartupTask) UnmarshalJSONFrom(dec *jsontext.Decoder) error {
	return nanojson.Unmarshal(dec, t)
}

// MarshalJSONTo encodes durations as nanoseconds.
func (v *Verify) MarshalJSONTo(enc *jsontext.Encoder) error { return nanojson.Marshal(enc, v) }

// UnmarshalJSONFrom decodes durations from nanoseconds.
func (v *Verify) UnmarshalJSONFrom(dec *jsontext.Decoder) error { return nanojson.Unmarshal(dec, v) }
