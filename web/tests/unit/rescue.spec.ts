// The rescue of a node's volumes, for each sequence of the leader's responses.
import { expect, test } from "@playwright/test";
import { ApiError } from "../../src/api/request";
import { obstacleOf, type RescuedVolume, type RescueReport, runRescue } from "../../src/cluster/rescue";

const COPY = { holder: "n2", time: 1, diskBytes: 1 };
const volume = (name: string, fields: Partial<RescuedVolume> = {}): RescuedVolume => ({
  ...{ volume: name, claim: "", target: "n2", copy: COPY, error: null, warning: null, isRestored: false },
  ...fields,
});
const restored = (name: string): RescuedVolume => volume(name, { isRestored: true });
const running = (...volumes: RescuedVolume[]): RescueReport => ({ volumes, isFinal: false });
const final = (...volumes: RescuedVolume[]): RescueReport => ({ volumes, isFinal: true });
const failure = (code: number): ApiError => new ApiError(code, { message: `status ${code}` });
const outage = (length: number): Error[] => Array<Error>(length).fill(failure(503));

const PLAN = [volume("a"), volume("b"), volume("uncopied", { copy: null })];
const describe = (volumes: RescuedVolume[]): string =>
  volumes.map((one) => `${one.volume}:${one.isRestored ? "restored" : (one.error ?? "pending")}`).join(" ");

/** Every reply must be requested. "close" is the user's closing of the dialog during that request. */
const CASES: Record<string, [replies: (RescueReport | Error | "close")[], shown: string[]]> = {
  "polls until the report is final": [
    [running(), running(restored("a"), volume("b")), final(restored("a"), volume("b", { error: "full" }))],
    ["a:restored b:pending", "a:restored b:full"],
  ],
  "continues with a new leader": [
    [
      running(volume("a"), volume("b")),
      failure(503),
      new TypeError("Failed to fetch"),
      running(),
      final(restored("b")),
    ],
    ["a:pending b:pending", "a:restored b:restored"],
  ],
  "outlasts several outages": [[...outage(59), running(), ...outage(59), final()], ["a:restored b:restored"]],
  "gives up after a long outage": [outage(60), ["Error: status 503"]],
  "stops at a refusal": [[running(), failure(409)], ["Error: status 409"]],
  "stops polling when its dialog closes": [["close"], ["closed"]],
};

for (const [name, [replies, expected]] of Object.entries(CASES)) {
  test(`a rescue ${name}`, async () => {
    const sent: unknown[] = [];
    const shown: string[] = [];
    const stop = new AbortController();
    const send = async (step: unknown): Promise<RescueReport> => {
      const reply = replies[sent.push(step) - 1] ?? failure(400);
      if (reply instanceof Error) throw reply;
      if (reply === "close") stop.abort("closed");
      return reply === "close" ? running() : reply;
    };
    const onProgress = (volumes: RescuedVolume[]): void => void shown.push(describe(volumes));
    const context = { send, onProgress, signal: stop.signal, pause: async () => undefined };
    shown.push(await runRescue("one", PLAN, context).then(describe, String));
    expect(shown).toEqual(expected);
    expect(sent).toEqual(replies.map(() => ({ run: { id: "one" } })));
  });
}

test("a volume needs a copy and no error to be rescued", () => {
  expect(obstacleOf(volume("a", { warning: "no node fits" }))).toBeUndefined();
  expect(obstacleOf(volume("a", { copy: null }))).toContain("shoal volume restore");
  expect(obstacleOf(volume("a", { copy: null, error: "it is being moved" }))).toBe("it is being moved");
});
