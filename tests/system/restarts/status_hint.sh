# A unit that binds only one directory of the mount cannot read `.keepfs`.
mkdir h/jobs bound
touch h/jobs/file
mount --bind h/jobs bound
end_others
soon grep '^quorum: *no' h/.keepfs/status

fails_with "$work/h/.keepfs/status says why" keepfs lock -w 1 "$work/bound/file" -- true
fails_with '`keepfs status` outside this service or container says why' \
    unshare -m sh -c "umount -l $work/h && keepfs lock -w 1 $work/bound/file -- true"
