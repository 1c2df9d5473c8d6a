#!/bin/bash -e
pando mkdir /other/secret; as one ln -s /other /one/link
for path in /one/link /one/link/ /one/link/secret /one/link/../other; do
  fails pando user add one --path $path 2>message; grep 'is a symlink' message
done
fails as one ls /other/secret

name=$(printf 'x\033[2J'); pando mkdir "/one/$name"; pando user add reader --path /one/../one; mkdir a
as reader mount "/one/$name" a >output &
wait_for test -s output; fails grep $'\033' output
findmnt -no OPTIONS "$PWD/a" | grep ^ro,
as reader mount --if-not-mounted "/one/$name" a
