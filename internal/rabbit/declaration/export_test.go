package declaration

// UpdateTo lets a test pass policies that are outdated.
var UpdateTo = updateAllTo
