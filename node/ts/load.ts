// Finds and loads the addon. npm installs it as an optional dependency, with one package per platform.

/** Substituted by `build.mjs`. */
declare const PACKAGE_VERSION: string;

/** The version of this package. */
export const version: string = PACKAGE_VERSION;

// Each package name is a literal, so that bundlers and file tracers can find it. These tools only tolerate a missing
// package if the `require` is inside a `try`.
function requirePlatformPackage(name: string): unknown {
  try {
    switch (name) {
      case "leaselock-linux-x64-gnu":
        return require("leaselock-linux-x64-gnu");
      case "leaselock-linux-arm64-gnu":
        return require("leaselock-linux-arm64-gnu");
      case "leaselock-linux-x64-musl":
        return require("leaselock-linux-x64-musl");
      case "leaselock-linux-arm64-musl":
        return require("leaselock-linux-arm64-musl");
      case "leaselock-darwin-x64":
        return require("leaselock-darwin-x64");
      case "leaselock-darwin-arm64":
        return require("leaselock-darwin-arm64");
      case "leaselock-win32-x64-msvc":
        return require("leaselock-win32-x64-msvc");
      default:
        return undefined;
    }
  } catch (error) {
    return error;
  }
}

/** Loads a local build of the addon: either in a source checkout, or one that the user built for another platform. */
function requireOwnBuild(): unknown {
  try {
    return require("../leaselock.node");
  } catch (error) {
    return error;
  }
}

interface Versioned {
  version(): string;
}

function isAddon(loaded: unknown): loaded is Versioned {
  return typeof (loaded as Partial<Versioned> | undefined)?.version === "function";
}

/** Returns this host's package name, following the napi-rs convention. `libc` only matters on Linux. */
function packageName(libc: "gnu" | "musl"): string {
  const suffix = { linux: `-${libc}`, win32: "-msvc" }[process.platform as string] ?? "";
  return `leaselock-${process.platform}-${process.arch}${suffix}`;
}

/** Loads the addon, or throws an error that explains how to fix the problem. */
export function load(): unknown {
  // Some package managers install the addons for both C libraries, and detecting which one we're running on is slow. So
  // try the musl addon first, which glibc refuses to load. The reverse order is unsafe: musl might load the glibc
  // addon.
  const forMusl = requirePlatformPackage(packageName("musl"));
  const published = isAddon(forMusl) ? forMusl : requirePlatformPackage(packageName("gnu"));
  const addon = isAddon(published) ? published : requireOwnBuild();
  if (isAddon(addon) && addon.version() === version) {
    return addon;
  }

  const name = packageName(usesMusl() ? "musl" : "gnu");
  if (isAddon(addon)) {
    throw new Error(
      `leaselock ${version} found version ${addon.version()} of its native addon. Install ${name}@${version}.`,
    );
  }
  const failure = isMissing(addon) ? requirePlatformPackage(name) : addon;
  throw new Error(`leaselock cannot load its native addon: ${explain(name, failure)}`, { cause: failure });
}

function isMissing(failure: unknown): boolean {
  const { code, message } = Object(failure);
  return code === "MODULE_NOT_FOUND" || /^Cannot find (module|package)/.test(message);
}

/**
 * Explains why the addon didn't load. `failure` is what `require` threw or returned, or undefined if there's no package
 * for this platform.
 */
function explain(name: string, failure: unknown): string {
  const ownBuild = "or build the addon from source, and copy it to leaselock.node in the package's directory.";
  const bundlers =
    "If you bundle your program, leave leaselock out of the bundle (esbuild: --external:leaselock, webpack: externals, " +
    "Next.js: serverExternalPackages) and install it next to the bundle, or use esbuild's --loader:.node=copy.";

  if (failure === undefined) {
    return `there is no prebuilt addon for ${process.platform} on ${process.arch}. Use another platform, ${ownBuild}`;
  }
  if (isMissing(failure)) {
    return (
      `the package ${name} is not installed. It is an optional dependency, so do not install with --omit=optional, ` +
      `and do not copy node_modules from another platform. ${bundlers}`
    );
  }

  const { code, message } = Object(failure);
  if (code === "ERR_DLOPEN_DISABLED") {
    return "Node.js forbids addons in this process. Pass --allow-addons with --permission, and leave out --no-addons.";
  }
  if (code === "ERR_UNKNOWN_BUILTIN_MODULE") {
    return "a single executable can load only built-in modules, so leaselock does not support one.";
  }
  if (typeof message !== "string") {
    return `a bundler has replaced ${name} with something else. ${bundlers}`;
  }
  const glibc = /GLIBC_([\d.]+)' not found/.exec(message);
  if (glibc) {
    return `the addon needs glibc ${glibc[1]} or later. Use a newer Linux, ${ownBuild}`;
  }
  return `${message}. ${bundlers}`;
}

/** Detects musl. This is slow, so it's only used for error messages. */
function usesMusl(): boolean {
  const { header, sharedObjects } = Object(process.platform === "linux" ? process.report?.getReport() : undefined);
  return !header?.glibcVersionRuntime && sharedObjects?.some((file: string) => file.includes("musl")) === true;
}
