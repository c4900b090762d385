package present

// OldFilesStay qualifies the result of a pack after which a backend keeps its previous files.
const OldFilesStay = "the previous files take disk space until the next pack"
