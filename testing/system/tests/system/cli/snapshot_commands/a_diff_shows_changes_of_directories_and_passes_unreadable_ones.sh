#!/bin/bash -e
start_cluster; pando setting set acl on; start_mount a
mkdir -p a/d/{default,access,xattr,time,grown,same,private/below}; chmod 700 a/d/private; setfacl -m u:1:rwx a/d/access
v1=$(pando snapshot create /d v1); [ -z "$(pando diff "$v1")" ]
setfacl -m u:2:rwx a/d/access; setfacl -d -m u:2:rwx a/d/default; setfattr -n user.note -v new a/d/xattr a/d
touch -d 2001-02-03 a/d/time; touch a/d/grown/new a/d/private/new; chmod 755 a/d/same
open='M ./ M access/ M default/ + grown/new'; rest='M time/ M xattr/'
v2=$(pando snapshot create /d v2)
for trees in "/d v1" $v1 "$v1 $v2" "$v1 v2" "/d $v1 v2"; do
  read -ra words <<<"$trees"
  [ "$(pando diff "${words[@]}" | xargs)" = "$open + private/new $rest" ]
done
says 'private.*EACCES' pando --uid 7 diff /d v1 >changes; [ "$(grep -v EACCES changes | xargs)" = "$open M private/ $rest" ]
says 'add the name' pando snapshot rm /d; pando snapshot rm "$v1" "$v2"; pando snapshot ls | grep 'no snapshots'
