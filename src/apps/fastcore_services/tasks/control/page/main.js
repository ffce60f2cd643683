// Entry point of the task queue's web console: routes and navigation.

import { finished } from "./finished.js";
import { job } from "./job.js";
import { jobs } from "./jobs.js";
import { queue, queues } from "./queues.js";
import { schedules } from "./schedules.js";
import { start } from "./shell.js";
import { task, tasks } from "./tasks.js";
import { workers } from "./workers.js";
import { workflow, workflows } from "./workflows.js";

const PAGES = {
  queues: { load: queues },
  queue: { load: queue },
  tasks: { load: tasks },
  task: { load: task },
  jobs: { load: jobs, manualRefresh: true },
  finished: { load: finished, manualRefresh: true },
  job: { load: job },
  workflows: { load: workflows },
  workflow: { load: workflow },
  workers: { load: workers },
  schedules: { load: schedules },
};

start("fastcore tasks", PAGES, (status, at) => {
  const counts = status.jobs ?? {}; // They are unknown if the database has not answered yet.
  const isDead = at.name === "jobs" && at.about === "dead";
  const alive = counts.ready + counts.held_back + counts.scheduled + counts.retries + counts.leased;
  return [
    { to: "queues", name: "Queues", here: at.name.startsWith("queue") },
    { to: "tasks", name: "Tasks", here: at.name.startsWith("task") },
    { to: "jobs/ready", name: "Jobs", here: at.name.startsWith("job") && !isDead, count: alive },
    { to: "jobs/dead", name: "Dead", here: isDead, count: counts.dead, bad: true },
    { to: "finished", name: "Finished", here: at.name === "finished" },
    { to: "workflows", name: "Workflows", here: at.name.startsWith("workflow") },
    { to: "workers", name: "Workers", here: at.name === "workers" },
    { to: "schedules", name: "Schedules", here: at.name === "schedules" },
  ];
});
