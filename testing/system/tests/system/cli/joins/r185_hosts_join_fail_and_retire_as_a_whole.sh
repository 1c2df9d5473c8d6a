#!/bin/bash -e
start_first_host
wait_for reports 1 '^Not healthy: no data can be stored yet.*3 copies need 3 hosts, and the cluster has 1: add 2 more'
says 'stores nothing yet' on 1 token create --client early --rw
add_host 2 "$(jq -r .token m1.json)"
add_host 3
wait_for on 3 health
on 2 --json host ls | jq -c '[.name, .mons]' | xargs | grep -Fx '[host1,[1]] [host2,[2]] [host3,[3]]'

# Only the first host has the authority and an administrator, and each key is on one machine.
[ "$(stat -c %a m1/etc/pando/authority)" = 700 ]
[ "$(find m[23] -name 'authority*' -o -name 'admin.*')" = '' ]
[ "$(find m[123]/etc -name '*.pem' -perm /077)" = '' ]
for file in m[123]/etc/pando/*.pem; do [ "$(grep -rlF -e "$(sed -n 3p "$file")" m[123]/etc)" = "$file" ]; done
says 'role viewer' on 2 setting set compression on
says 'has no authority' on 2 token create

# A client gets the rights of its token, and mounts their directory.
on 1 put -r sample /sample
on 1 mkdir '/the builds'
on 9 --json join "$(new_token --client ci --path '/the builds' --rw)" --client mnt >m9.json
start 9
wait_for mountpoint -q mnt
echo hello >mnt/greeting
[ "$(on 1 cat '/the builds/greeting')" = hello ]
says 'ci has no right' on 9 ls /sample
says 'ci exists with other rights' on 1 token create --client ci --path '/the builds' --ro
on 1 token create --client ci --path 'the builds/' --rw
on 1 session ls | grep -E '127\.0\.0\.1 +ci: mount of'
# shellcheck source=/dev/null
(. m9/etc/default/pando && [ "$PANDO_MOUNT_OPTIONS" = 'subdir=the builds' ] && [ "$PANDO_MONS" = "$net.1:7100,$net.2:7100,$net.3:7100" ])

# A mon that does not lead takes the tasks of grpcurl too.
admin=m1/etc/pando/authority/admin.root.pem
[ "$(on 1 --json status | jq .leader)" = 3 ] && follower=2 || follower=3
grpcurl -cacert $admin -cert $admin -key $admin -authority pando.internal -d '{"path":"/sample","bytes":"1G"}' \
  "$net.$follower:7100" pando.mon.v1.DirectoryService/SetQuota | jq -e '.quotas[0].maxBytes == "1073741824"'

says 'need 3 other running hosts, and there are 2' on 1 host drain host3
says 'host3 is in use' on 1 host rm host3
says 'still has the host host3' on 3 leave

switch_off 1
wait_for reports 2 "^Not healthy: host host1 ($net.1) is down, with mon.1, osd.1, mds.0"
on 2 status | fails grep -e 'does not answer' -e 'mds.[12]' -e 'osd.[23]'
echo again >>mnt/greeting
sync mnt/greeting
start 1
wait_for on 1 health

(n=0; until [ -e stop ]; do n=$((n + 1)); cp sample/70000 mnt/$n; sync mnt/$n; sleep 0.2; done; echo $n >count) &
writer=$!
add_host 4
jq -e '.mon == null' m4.json
on 1 secure issue osd.host3
mv m1/etc/pando/authority/osd.host3.pem m3/etc/pando/
on 1 host drain host3
has_state 3 drained
says 'cannot revoke' on 2 --credential $admin host rm host3
on 1 host rm host3 | grep 'one of its two mons fails.* on host4'
says revoked on 3 status
says revoked on 3 --credential m3/etc/pando/osd.host3.pem status
on 3 leave | grep -F "$PWD/m3/a"
[ "$(find m3/etc -name '*.pem')" = '' ]
on 4 --json join "$(new_token)" | jq '.start |= map(select(contains("daemon mon")))' >mon.json
start 4 mon.json
touch stop
wait $writer
wait_for on 1 health
on 1 --json host ls | jq -c '[.name, .mons]' | xargs | grep -Fx '[host1,[1]] [host2,[2]] [host4,[3]]'
for n in $(seq "$(<count)"); do on 1 cat "/the builds/$n" | cmp - sample/70000; done

# The first host can go only when another one has the authority.
says 'copy .*authority to another host' on 1 host rm host1 --keep-credentials
switch_off 1
cp -rp m1/etc/pando/authority m2/etc/pando/
wait_for has_state 1 down 2
on 2 host rm host1 | grep '3 copies need 3 hosts, and the cluster has 2: add 1 more'
on 2 --json token create >token.json
start 2 token.json
wait_for signer_listens 2
has_sample 2
on 2 fsck
