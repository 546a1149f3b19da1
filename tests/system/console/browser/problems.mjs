// The pages agree with `keepfs status` and `keepfs backup status`.

import { assert, background, check, hosts, lacks, login, run, sh, shows } from './harness.mjs';

const rowOf = (page, text) => page.getByRole('row').filter({ hasText: text });
const tableOf = (page, name) => page.getByRole('group', { name });
const alarmOf = (page, text) => page.getByRole('listitem').filter({ hasText: text });
const textOf = (page) => page.getByRole('main').innerText();

await sh('mkdir -p $a/etc/inner $a/plain; keepfs role $a/etc --atomic');
background('exec > $a/etc/unfinished; echo half; sleep 600');

await run({
  async 'an atomic directory and its subdirectories have a label'() {
    const page = await login(hosts[0], 'viewer', '/tree');
    await shows(rowOf(page, 'etc'), 'atomic');
    assert.doesNotMatch(await rowOf(page, 'plain').innerText(), /atomic/);

    await rowOf(page, 'etc').getByRole('link').click();
    await shows(rowOf(page, 'inner'), 'atomic');
    await check(page, 'atomic');
  },

  async 'the alarm of an overdue job leads to a row that says so'() {
    await sh(`for job in late punctual; do keepfs once --at $a $job --per day -- true; done
      echo started=2020-01-01T00:00:00Z host=a ended=2020-01-01T00:00:01Z code=0 > $a/once/late`);
    const page = await login(hosts[0], 'admin');

    await alarmOf(page, 'late has not started').getByRole('link', { name: 'Show jobs' }).click();
    await shows(rowOf(page, 'late'), 'Overdue');
    assert.doesNotMatch(await rowOf(page, 'punctual').innerText(), /Overdue/);
    await check(page, 'overdue');
  },

  async 'a dropped source is one problem, with its remedy once'() {
    await sh(`n=$a/backup/node/web; mkdir one two $n; echo 1 > one/f; echo 2 > two/f
      echo "full path=$PWD/one path=$PWD/two" > $n/strategy; keepfs backup run web --at $a
      echo "full path=$PWD/one" > $n/strategy`);

    for (const location of ['/backups?node=web', '/']) {
      const page = await login(hosts[0], 'admin', location);
      await shows(page, 'no task saves');

      const text = await textOf(page);
      assert.equal(text.split('keepfs backup accept web').length, 2, text);
      assert.doesNotMatch(text, /`|invalid/);
    }

    const viewer = await login(hosts[0], 'viewer', '/backups?node=web');
    await shows(viewer, 'Its strategy needs attention');
    assert.doesNotMatch(await textOf(viewer), /An alarm is open/);
  },

  async 'a stream that has shrunk is no good backup until it is accepted'() {
    await sh(`n=$a/backup/node/db; mkdir $n; seq 99999 > $n/backup; seq 9 > $n/backup`);
    const page = await login(hosts[0], 'admin', '/backups?node=db');
    await shows(tableOf(page, 'Snapshots'), 'not accepted');
    await shows(page, 'keepfs backup accept');
    await check(page, 'shrunk');

    const good = await tableOf(page, 'Tasks').locator('time').getAttribute('datetime');
    const all = await login(hosts[0], 'admin', '/backups');
    await rowOf(tableOf(all, 'Nodes'), 'db').locator(`time[datetime="${good}"]`).waitFor();

    await sh('keepfs backup accept db --at $a');
    await lacks(page, 'not accepted');
  },

  async 'the snapshot of a restic client shows its host as text'() {
    await sh(`mkdir $a/backup/node/app; eval "$(keepfs backup key restic app --at $a)"
      restic --no-cache -q backup --host '<b>pod' one`);

    const page = await login(hosts[0], 'admin', '/backups?node=app');
    await shows(tableOf(page, 'Snapshots'), 'on <b>pod');
  },

  async 'the Overview lists a draft that stays open'() {
    const page = await login(hosts[0], 'admin');
    await shows(tableOf(page, 'Open drafts'), '/etc/unfinished');
    await check(page, 'problems');
  },
});
