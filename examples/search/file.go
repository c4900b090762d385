package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
)

func loadIndex(file string) (*index, error) {
	data, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	x := newIndex()
	if err := json.Unmarshal(data, x); err != nil {
		return nil, fmt.Errorf("read %s: %w", file, err)
	}
	for path, p := range x.Pages {
		x.put(path, p)
	}
	return x, nil
}

// save replaces the file atomically, so that the pages always match the tid. A large site needs a
// search engine instead, which stores the tid together with each update.
func (x *index) save(file string) error {
	f, err := os.OpenFile(file+".new", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	if err := errors.Join(json.NewEncoder(f).Encode(x), f.Sync(), f.Close()); err != nil {
		return err
	}
	return os.Rename(f.Name(), file)
}
