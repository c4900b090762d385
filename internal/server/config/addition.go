package config

// Addition describes the section that "zeoraid add" inserts into a configuration file.
type Addition struct {
	Kind   string // AddDatabase, AddBackend or AddBackup
	Mirror string // the new database, or the one to extend; empty for the only one
	Name   string // of a backend or backup; empty for the first free one
	// Places has the absolute directory of each new backend, or the URL of the archive.
	Places []string

	Site, Database string // of a database; empty for the defaults
	Host, Role     string // of a backend; empty for the defaults
	KeyFile        string // of a backup; empty for no encryption
}

// The kinds of an [Addition].
const (
	AddDatabase = "database"
	AddBackend  = "backend"
	AddBackup   = "backup"
)

// Edit is the change of a configuration file that makes an [Addition].
type Edit struct {
	Addition   // with its defaults filled in
	Insertions []Insertion
	// Text is the edited file. It is empty if there is an Obstacle, which is the reason to edit the file by hand.
	Text, Obstacle string
	// Dirs has the directories of the new backends on this host.
	Dirs []string
}

// Insertion is a block of lines, and the line that it follows.
type Insertion struct {
	File  string
	After int
	Text  string // its lines end with LF
}
