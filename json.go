package raidstorage

import (
	"encoding/json/jsontext"
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/nanojson"
)

// This file lets encoding/json and encoding/json/v2 write and read the reports. The latter needs methods on each
// struct that has a duration, or embeds one that has.

// UnmarshalText decodes the name of a state. It returns an [*InvalidError] for an unknown name.
func (s *State) UnmarshalText(text []byte) error { return decodeName(s, "state", stateNames[:], text) }

// UnmarshalText decodes the name of a condition. It returns an [*InvalidError] for an unknown name.
func (c *Condition) UnmarshalText(text []byte) error {
	return decodeName(c, "condition", conditionNames[:], text)
}

func decodeName[T ~int](v *T, what string, names []string, text []byte) error {
	i := slices.Index(names, string(text))
	if i < 0 {
		return &InvalidError{Op: "decode " + what, Reason: fmt.Sprintf("unknown name %.40q", text)}
	}
	*v = T(i)
	return nil
}

// MarshalJSONTo encodes durations as nanoseconds.
func (b *BackendStatus) MarshalJSONTo(enc *jsontext.Encoder) error { return nanojson.Marshal(enc, b) }

// UnmarshalJSONFrom decodes durations from nanoseconds.
func (b *BackendStatus) UnmarshalJSONFrom(dec *jsontext.Decoder) error {
	return nanojson.Unmarshal(dec, b)
}

// MarshalJSONTo encodes durations as nanoseconds.
func (s *CatchUpStatus) MarshalJSONTo(enc *jsontext.Encoder) error { return nanojson.Marshal(enc, s) }

// UnmarshalJSONFrom decodes durations from nanoseconds.
func (s *CatchUpStatus) UnmarshalJSONFrom(dec *jsontext.Decoder) error {
	return nanojson.Unmarshal(dec, s)
}

// MarshalJSONTo encodes durations as nanoseconds.
func (s *ScrubStatus) MarshalJSONTo(enc *jsontext.Encoder) error { return nanojson.Marshal(enc, s) }

// UnmarshalJSONFrom decodes durations from nanoseconds.
func (s *ScrubStatus) UnmarshalJSONFrom(dec *jsontext.Decoder) error {
	return nanojson.Unmarshal(dec, s)
}

// MarshalJSONTo encodes durations as nanoseconds.
func (p *RecoveryProgress) MarshalJSONTo(enc *jsontext.Encoder) error {
	return nanojson.Marshal(enc, p)
}

// UnmarshalJSONFrom decodes durations from nanoseconds.
func (p *RecoveryProgress) UnmarshalJSONFrom(dec *jsontext.Decoder) error {
	return nanojson.Unmarshal(dec, p)
}

// MarshalJSONTo encodes durations as nanoseconds.
func (p *PackProgress) MarshalJSONTo(enc *jsontext.Encoder) error { return nanojson.Marshal(enc, p) }

// UnmarshalJSONFrom decodes durations from nanoseconds.
func (p *PackProgress) UnmarshalJSONFrom(dec *jsontext.Decoder) error {
	return nanojson.Unmarshal(dec, p)
}

// MarshalJSONTo encodes durations as nanoseconds.
func (p *VerifyProgress) MarshalJSONTo(enc *jsontext.Encoder) error { return nanojson.Marshal(enc, p) }

// UnmarshalJSONFrom decodes durations from nanoseconds.
func (p *VerifyProgress) UnmarshalJSONFrom(dec *jsontext.Decoder) error {
	return nanojson.Unmarshal(dec, p)
}

// MarshalJSONTo encodes durations as nanoseconds.
func (r *VerifyReport) MarshalJSONTo(enc *jsontext.Encoder) error { return nanojson.Marshal(enc, r) }

// UnmarshalJSONFrom decodes durations from nanoseconds.
func (r *VerifyReport) UnmarshalJSONFrom(dec *jsontext.Decoder) error {
	return nanojson.Unmarshal(dec, r)
}
