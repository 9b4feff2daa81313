# For `sed -E`: in a shipped manual, a link into the source tree becomes the file's name.
s@\[([^]]*)\]\((\.\./)*((crates|tests|fuzz|deploy/kubernetes)/[^)#]*)[^)]*\)@\1 (`\3` in the source)@g
s@(`[^`]*`) \(\1 in the source\)@\1 in the source@g
