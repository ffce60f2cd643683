// The page that lists and edits periodic job schedules.

import { exact, post, put, remove } from "./api.js";
import { act, dangerButton, openDialog } from "./dialog.js";
import { badge, h } from "./dom.js";
import { buttons, empty, head } from "./elements.js";
import { duration, json, moment } from "./format.js";
import { table } from "./table.js";

export async function schedules() {
  const found = await exact(["schedules"]);
  return () => [
    head("Schedules", h("button", { onclick: () => edit() }, "New schedule…")),
    found.length === 0
      ? empty("No schedules yet.")
      : table(
          ["Schedule", "Runs", "Next", "Job", ""],
          found.map((schedule) => ({
            key: schedule.name,
            cells: [
              [
                h("b", {}, schedule.name),
                schedule.paused && badge("paused", "warn"),
                schedule.declared_by && h("small", { class: "soft" }, `declared in the code of ${schedule.declared_by}`),
              ],
              schedule.cron
                ? [h("code", {}, schedule.cron), h("small", { class: "soft" }, schedule.tz)]
                : `every ${duration(schedule.every)}`,
              moment(schedule.next_at),
              [schedule.job.jobtype, h("small", { class: "soft" }, `in ${schedule.job.queue || "default"}`)],
              actions(schedule),
            ],
          })),
        ),
  ];
}

function actions(schedule) {
  const at = ["schedules", schedule.name];
  return buttons(
    h("button", { onclick: () => act(async () => `Pushed as ${(await post([...at, "run"])).jid}.`) }, "Run now"),
    schedule.paused
      ? h("button", { onclick: () => act(() => remove([...at, "pause"]), `${schedule.name} was resumed.`) }, "Resume")
      : h("button", { onclick: () => act(() => put([...at, "pause"]), `${schedule.name} is paused.`) }, "Pause"),
    !schedule.declared_by && h("button", { onclick: () => edit(schedule) }, "Edit…"),
    (!schedule.declared_by || schedule.paused) &&
      dangerButton("Remove…", {
        title: `Remove ${schedule.name}?`,
        action: "Remove",
        text: schedule.declared_by
          ? "The schedule reappears, still paused, if a running worker declares it."
          : "The job will no longer be enqueued.",
        run: () => remove(at).then(() => `${schedule.name} was removed.`),
      }),
  );
}

function edit(schedule) {
  openDialog({
    title: schedule ? schedule.name : "New schedule",
    action: "Save",
    fields: [
      ...(schedule ? [] : [{ name: "name", label: "Name", required: true }]),
      {
        name: "cron",
        label: "Cron expression or interval",
        required: true,
        value: schedule ? schedule.cron || schedule.every : "30 2 * * *",
        hint: "Minute, hour, day, month, weekday; a nickname such as @hourly; or an interval in seconds.",
      },
      {
        name: "tz",
        label: "Time zone",
        hint: "Applies only to a cron expression.",
        value: schedule ? schedule.tz : Intl.DateTimeFormat().resolvedOptions().timeZone || "UTC",
      },
      {
        name: "job",
        label: "Job",
        rows: 6,
        value: json(schedule ? schedule.job : { jobtype: "", args: [], queue: "default" }),
        hint: "In JSON.",
      },
    ],
    run: async ({ name = schedule?.name, cron, tz, job }) => {
      const when = /^\d+$/.test(cron.trim()) ? { every: Number(cron) } : { cron: cron.trim(), tz };
      await put(
        ["schedules", name],
        `{"job":${job},${JSON.stringify({ ...when, missed: schedule?.missed ?? 1, paused: schedule?.paused ?? false }).slice(1)}`,
      );
      return `${name} is saved.`;
    },
  });
}
